// The actions on the receivers of notifications.

import type * as api from "../api.gen";
import type { Action, Field, Values } from "./action";
import { args, define, del, post, route } from "./define";
import { type Named, nameField } from "./fields";
import { checkDuration, lines, parseDuration } from "./parse";

const sharedFields: Field[] = [
  {
    name: "severity",
    label: "Report",
    kind: "select",
    options: [
      { value: "", label: "All problems" },
      { value: "faulted", label: "Only outages" },
    ],
  },
  {
    name: "delay",
    label: "Delay",
    kind: "text",
    advanced: true,
    placeholder: "30s",
    help: "A problem is reported when it has lasted this long.",
    check: checkDuration,
  },
  { name: "replace", label: "Replace an existing receiver with this name", kind: "checkbox", advanced: true },
];

function sharedFlags(v: Values) {
  return { "min-severity": v.severity, delay: v.delay, replace: !!v.replace };
}

function sharedBody(v: Values): api.ReceiverAdd {
  return {
    name: v.name,
    min_severity: v.severity ? "faulted" : undefined,
    delay_ns: parseDuration(v.delay),
    replace: !!v.replace,
  };
}

/** addWebhook adds a webhook as a receiver. */
export function addWebhook(): Action {
  return define({
    title: "Add a webhook",
    label: "Add webhook",
    description:
      "The cluster posts each notification as JSON, which also suits Slack and Mattermost. The command prompts for the URL.",
    role: "admin",
    fields: [
      nameField("chat"),
      {
        name: "url",
        label: "URL",
        kind: "password",
        required: true,
        help: "The URL is a secret, and is never shown again.",
      },
      { name: "token", label: "Bearer token", kind: "password", advanced: true },
      ...sharedFields,
    ],
    steps: (v) => ({
      args: args("notify add webhook", [v.name], { "token-file": v.token && "token.txt", ...sharedFlags(v) }),
      request: post<api.ReceiverAdd>("/v1/receivers", {
        ...sharedBody(v),
        type: "webhook",
        url: v.url,
        token: v.token,
      }),
    }),
    outcome: (v) => `Receiver ${v.name} was added. Send a test notification to check it.`,
  });
}

/** addEmail adds e-mail recipients as a receiver. */
export function addEmail(): Action {
  return define({
    title: "Add e-mail recipients",
    label: "Add e-mail",
    description: "The cluster submits each notification to an SMTP server.",
    role: "admin",
    fields: [
      nameField("ops"),
      { name: "server", label: "SMTP server", kind: "text", required: true, placeholder: "smtp.example.com:587" },
      { name: "from", label: "Sender", kind: "text", required: true, placeholder: "san@example.com" },
      {
        name: "to",
        label: "Recipients",
        kind: "lines",
        required: true,
        placeholder: "ops@example.com",
        help: "Enter one address on each line.",
      },
      { name: "user", label: "User name", kind: "text" },
      { name: "password", label: "Password", kind: "password", required: true, when: (v) => v.user.trim() !== "" },
      {
        name: "tls",
        label: "Encryption",
        kind: "select",
        advanced: true,
        options: [
          { value: "", label: "TLS on port 465, otherwise STARTTLS" },
          { value: "starttls", label: "STARTTLS" },
          { value: "tls", label: "TLS" },
          { value: "none", label: "None" },
        ],
      },
      ...sharedFields,
    ],
    steps: (v) => ({
      args: args("notify add email", [v.name], {
        server: v.server,
        from: v.from,
        to: lines(v.to),
        user: v.user,
        tls: v.tls,
        ...sharedFlags(v),
      }),
      request: post<api.ReceiverAdd>("/v1/receivers", {
        ...sharedBody(v),
        type: "email",
        mail: { address: v.server, from: v.from, to: lines(v.to), user: v.user, tls: v.tls },
        password: v.password,
      }),
    }),
    outcome: (v) => `Receiver ${v.name} was added. Send a test notification to check it.`,
  });
}

/** testReceiver sends a test notification. */
export function testReceiver(receiver: Named): Action {
  return define({
    title: `Send a test notification to ${receiver.name}`,
    label: "Send test",
    description: "The leader sends the notification, and waits until the receiver has accepted it.",
    role: "admin",
    steps: () => ({
      args: args("notify test", [receiver.name]),
      request: post(route`/v1/receivers/${receiver.name}/test`),
    }),
    outcome: () => `Receiver ${receiver.name} has accepted the test notification.`,
  });
}

/** removeReceiver removes a receiver. */
export function removeReceiver(receiver: Named): Action {
  return define({
    title: `Remove receiver ${receiver.name}`,
    label: "Remove",
    description: "Its queued notifications are discarded.",
    role: "admin",
    danger: true,
    confirm: { word: receiver.name, warning: "The receiver no longer learns of problems." },
    steps: () => ({
      args: args("notify remove", [receiver.name]),
      request: del(route`/v1/receivers/${receiver.name}`),
    }),
    outcome: () => `Receiver ${receiver.name} was removed.`,
  });
}
