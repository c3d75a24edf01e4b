// The actions on users and on the web console itself.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action, Field, Outcome, Values } from "./action";
import { args, define, del, post } from "./define";
import { type Named, nameField } from "./fields";
import { checkLongDuration, parseDuration } from "./parse";

function roleField(initial: api.Role): Field {
  return {
    name: "role",
    label: "Role",
    kind: "select",
    initial,
    options: [
      { value: "viewer", label: "Viewer: reads everything except secrets" },
      { value: "operator", label: "Operator: does the daily work" },
      { value: "admin", label: "Admin: also deletes data, fences nodes and manages users" },
    ],
  };
}

const validField: Field = {
  name: "valid",
  label: "The link is valid for",
  kind: "text",
  required: true,
  initial: "24h",
  help: "The maximum is 7d.",
  check: checkLongDuration,
};

function linkOutcome(user: string, url: string): Outcome {
  return {
    message: "The link works once, and is shown only now.",
    outputs: [{ label: `Send this link to ${user}`, text: url }],
  };
}

/** addUser creates the one-time link with which a new user sets a password. origin is the console's URL. */
export function addUser(origin: string): Action {
  return define<api.WebLink>({
    title: "Add a user",
    label: "Add user",
    description: "You get a one-time link. The user appears in the list after choosing a password with it.",
    role: "admin",
    fields: [nameField("ann"), roleField("operator"), validField],
    steps: (v) => ({
      args: args("web link", [], { user: v.name, role: v.role, valid: v.valid }),
      request: post<api.WebLinkCreate>(apiPath.webLinks, {
        user: v.name,
        role: v.role as api.Role,
        valid_for_ns: parseDuration(v.valid),
      }),
    }),
    outcome: (v, link) => linkOutcome(v.name, origin + link.path),
  });
}

/** resetPassword creates the one-time link with which an existing user sets a new password. */
export function resetPassword(user: Named, origin: string): Action {
  return define<api.WebLink>({
    title: `Create a password link for ${user.name}`,
    label: "Create password link",
    description: "You get a one-time link, with which the user chooses a new password.",
    role: "admin",
    fields: [validField],
    steps: (v) => ({
      args: args("web link", [], { user: user.name, valid: v.valid }),
      request: post<api.WebLinkCreate>(apiPath.webLinks, { user: user.name, valid_for_ns: parseDuration(v.valid) }),
    }),
    outcome: (_, link) => linkOutcome(user.name, origin + link.path),
  });
}

/** setRole changes the role of a user. */
export function setRole(user: api.User): Action {
  return define({
    title: `Change the role of ${user.name}`,
    label: "Change role",
    description: "The change applies immediately to the user's sessions and certificates.",
    role: "admin",
    fields: [roleField(user.role)],
    steps: (v) => ({
      args: args("user set", [user.name], { role: v.role }),
      request: post<api.UserSet>(apiPath.usersByName(user.name), { role: v.role as api.Role }),
    }),
    outcome: (v) => `User ${user.name} has the role ${v.role}.`,
  });
}

/** removeUser removes a user with its password and certificates. */
export function removeUser(user: Named): Action {
  return define({
    title: `Remove user ${user.name}`,
    label: "Remove user",
    description: "The audit log keeps the entries of the user.",
    role: "admin",
    danger: true,
    confirm: {
      word: user.name,
      warning: "The password, the sessions and the certificates of the user become invalid.",
    },
    steps: () => ({ args: args("user remove", [user.name]), request: del(apiPath.usersByName(user.name)) }),
    outcome: () => `User ${user.name} was removed.`,
  });
}

/** resetSecondFactor deletes the second factor of a user who has lost it. */
export function resetSecondFactor(user: Named): Action {
  return define({
    title: `Reset the second factor of ${user.name}`,
    label: "Reset second factor",
    description: "Use this if the user has lost the authenticator.",
    role: "admin",
    danger: true,
    confirm: { word: user.name, warning: "The user can then log in with the password alone." },
    steps: () => ({
      args: args("web user reset-totp", [user.name]),
      request: del(apiPath.webUsersByNameTotp(user.name)),
    }),
    outcome: () => `User ${user.name} no longer has a second factor.`,
  });
}

/** closeLogin closes a session of the web console. */
export function closeLogin(login: api.WebLogin): Action {
  return define({
    title: `Close the session of ${login.user} from ${login.address}`,
    label: "Close session",
    description: "The user must log in again in that browser.",
    role: "admin",
    steps: () => ({
      args: args("web user close-session", [login.id]),
      request: del(apiPath.webSessionsById(login.id)),
    }),
    outcome: () => "The session was closed.",
  });
}

/** addConsoleName allows browsers to open the console under another host name. */
export function addConsoleName(): Action {
  return define({
    title: "Add a host name",
    label: "Add host name",
    description: "The console refuses unknown host names, to prevent DNS rebinding.",
    role: "admin",
    fields: [{ ...nameField("san.example.com"), label: "Host name" }],
    steps: (v) => ({
      args: args("web name add", [v.name]),
      request: post<api.WebName>(apiPath.webNames, { name: v.name }),
    }),
    outcome: (v) => `The console accepts the name ${v.name}.`,
  });
}

/** removeConsoleName removes a host name that addConsoleName has added. */
export function removeConsoleName(name: Named): Action {
  return define({
    title: `Remove the host name ${name.name}`,
    label: "Remove",
    description: "Browsers can no longer open the console under this name.",
    role: "admin",
    danger: true,
    steps: () => ({ args: args("web name remove", [name.name]), request: del(apiPath.webNamesByName(name.name)) }),
    outcome: () => `The name ${name.name} was removed.`,
  });
}

/** ownAccount returns an action on the user's own account. It has no command, because only a browser has a session. */
function ownAccount(
  texts: Pick<Action, "title" | "label" | "description" | "fields">,
  path: string,
  body: (v: Values) => object,
  message: string,
): Action {
  return {
    ...texts,
    role: "viewer",
    commands: () => [],
    run: (v, send) => send(post(path, body(v))).then(() => ({ message })),
  };
}

/** changePassword changes the user's own password. */
export function changePassword(): Action {
  const fields: Field[] = [
    { name: "password", label: "Current password", kind: "password", required: true },
    {
      name: "new_password",
      label: "New password",
      kind: "password",
      required: true,
      check: (text) => ([...text].length < 12 ? "Use at least 12 characters." : undefined),
    },
    {
      name: "repeated",
      label: "Repeat the password",
      kind: "password",
      required: true,
      check: (text, v) => (text === v.new_password ? undefined : "The passwords do not match."),
    },
  ];
  const texts = {
    title: "Change your password",
    label: "Change password",
    description: "Your other sessions are closed.",
    fields,
  };
  return ownAccount(
    texts,
    "/v1/web/password",
    (v) => ({ password: v.password, new_password: v.new_password }),
    "Your password was changed.",
  );
}

/** enableSecondFactor enables one-time codes with the secret that POST /v1/web/totp/begin has returned. */
export function enableSecondFactor(secret: string): Action {
  const digits = (text: string) => text.replaceAll(" ", "");
  const fields: Field[] = [
    {
      name: "code",
      label: "One-time code",
      kind: "text",
      required: true,
      check: (text) => (/^\d{6}$/.test(digits(text)) ? undefined : "Enter the six digits that the app shows."),
    },
  ];
  const texts = {
    title: "Enable the second factor",
    label: "Enable",
    description: "Enter the code that the app shows. Your other sessions are closed.",
    fields,
  };
  return ownAccount(
    texts,
    "/v1/web/totp/enable",
    (v) => ({ secret, code: digits(v.code) }),
    "A login now needs a one-time code.",
  );
}

/** disableSecondFactor disables the user's own one-time codes. */
export function disableSecondFactor(): Action {
  const texts = {
    title: "Disable the second factor",
    label: "Disable second factor",
    description: "You can then log in with your password alone.",
    fields: [],
  };
  return ownAccount(texts, "/v1/web/totp/disable", () => ({}), "Your second factor was disabled.");
}
