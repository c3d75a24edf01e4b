// The actions on the receivers of notifications.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action, Values } from "./action";
import { args, define, del, post } from "./define";
import { type Named, nameField } from "./fields";
import { checkDuration, durationText, lines, parseDuration } from "./parse";
import { editSettings, type Setting } from "./settings";

function sharedSettings(old?: api.Receiver): Setting[] {
  return [
    {
      name: "min_severity",
      flag: "min-severity",
      label: "Report",
      kind: "select",
      initial: old?.min_severity,
      options: [
        { value: old ? "degraded" : "", label: "All problems" },
        { value: "faulted", label: "Only outages" },
      ],
    },
    {
      name: "delay_ns",
      flag: "delay",
      parse: parseDuration,
      label: "Delay",
      kind: "text",
      advanced: !old,
      required: !!old,
      initial: durationText(old?.delay_ns),
      placeholder: "30s",
      help: "A problem is reported when it has lasted this long.",
      check: checkDuration,
    },
  ];
}

function sharedFlags(v: Values) {
  return { "min-severity": v.min_severity, delay: v.delay_ns };
}

function sharedBody(v: Values): api.ReceiverAdd {
  return { name: v.name, min_severity: v.min_severity ? "faulted" : undefined, delay_ns: parseDuration(v.delay_ns) };
}

function webhookSettings(old?: api.Receiver): Setting[] {
  const kept = old && "Unchanged";
  return [
    {
      name: "url",
      flag: "url-file",
      file: "url.txt",
      label: "URL",
      kind: "password",
      required: !old,
      placeholder: kept,
      help: "The URL is a secret, and is never shown again.",
    },
    {
      name: "format",
      flag: "format",
      label: "Format",
      kind: "select",
      initial: old && (old.format || "json"),
      options: [
        { value: old ? "json" : "", label: "JSON with all details" },
        { value: "slack", label: "Slack, Mattermost or Google Chat" },
        { value: "teams", label: "Microsoft Teams" },
        { value: "discord", label: "Discord" },
        { value: "text", label: "Plain text" },
      ],
    },
    {
      name: "token",
      flag: "token-file",
      file: "token.txt",
      label: "Bearer token",
      kind: "password",
      advanced: !old,
      placeholder: kept,
      help: old && "A stored token is never sent to a new URL, so enter it again or remove it.",
      when: (v) => !v.no_token,
    },
  ];
}

const removeToken: Setting = {
  name: "no_token",
  key: "token",
  flag: "token",
  parse: () => "",
  label: "Remove the bearer token",
  kind: "checkbox",
};

/** addWebhook adds a webhook as a receiver. */
export function addWebhook(): Action {
  return define({
    title: "Add a webhook",
    label: "Add webhook",
    description: "The cluster posts each notification to the URL. The command prompts for the URL.",
    role: "admin",
    fields: [nameField("chat"), ...webhookSettings(), ...sharedSettings()],
    steps: (v) => ({
      args: args("notify add webhook", [v.name], {
        format: v.format,
        "token-file": v.token && "token.txt",
        ...sharedFlags(v),
      }),
      request: post<api.ReceiverAdd>(apiPath.receivers, {
        ...sharedBody(v),
        type: "webhook",
        url: v.url,
        format: v.format || undefined,
        token: v.token,
      }),
    }),
    outcome: (v) => `Receiver ${v.name} was added. Send a test notification to check it.`,
  });
}

function mailSettings(old?: api.MailSettings): Setting[] {
  const text = { kind: "text", required: true } as const;
  return [
    {
      ...text,
      name: "address",
      flag: "server",
      label: "SMTP server",
      initial: old?.address,
      placeholder: "smtp.example.com:587",
    },
    { ...text, name: "from", flag: "from", label: "Sender", initial: old?.from, placeholder: "san@example.com" },
    {
      name: "to",
      flag: "to",
      parse: lines,
      label: "Recipients",
      kind: "lines",
      required: true,
      initial: old?.to?.join("\n"),
      placeholder: "ops@example.com",
      help: "Enter one address on each line.",
    },
    { name: "user", flag: "user", label: "User name", kind: "text", initial: old?.user },
    {
      name: "password",
      flag: "password-file",
      file: "password.txt",
      label: "Password",
      kind: "password",
      required: !old?.user,
      placeholder: old?.user && "Unchanged",
      help: old?.user && "Enter the password again if you change the server or the user.",
      when: (v) => v.user.trim() !== "",
    },
    {
      name: "tls",
      flag: "tls",
      label: "Encryption",
      kind: "select",
      advanced: true,
      initial: old?.tls,
      options: [
        ...(old?.tls ? [] : [{ value: "", label: "TLS on port 465, otherwise STARTTLS" }]),
        { value: "starttls", label: "STARTTLS" },
        { value: "tls", label: "TLS" },
        { value: "none", label: "None" },
      ],
    },
  ];
}

/** addEmail adds e-mail recipients as a receiver. */
export function addEmail(): Action {
  return define({
    title: "Add e-mail recipients",
    label: "Add e-mail",
    description: "The cluster submits each notification to an SMTP server.",
    role: "admin",
    fields: [nameField("ops"), ...mailSettings(), ...sharedSettings()],
    steps: (v) => ({
      args: args("notify add email", [v.name], {
        server: v.address,
        from: v.from,
        to: lines(v.to),
        user: v.user,
        tls: v.tls,
        ...sharedFlags(v),
      }),
      request: post<api.ReceiverAdd>(apiPath.receivers, {
        ...sharedBody(v),
        type: "email",
        mail: { address: v.address, from: v.from, to: lines(v.to), user: v.user, tls: v.tls },
        password: v.password,
      }),
    }),
    outcome: (v) => `Receiver ${v.name} was added. Send a test notification to check it.`,
  });
}

/** editReceiver changes the settings of a receiver. */
export function editReceiver(old: api.Receiver): Action {
  return editSettings({
    noun: "receiver",
    name: old.name,
    command: "notify edit",
    path: apiPath.receiversByName(old.name),
    description: "The receiver keeps its queue, and each secret that you leave empty.",
    role: "admin",
    fields: [...(old.mail ? mailSettings(old.mail) : [...webhookSettings(old), removeToken]), ...sharedSettings(old)],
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
      request: post(apiPath.receiversByNameTest(receiver.name)),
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
      request: del(apiPath.receiversByName(receiver.name)),
    }),
    outcome: () => `Receiver ${receiver.name} was removed.`,
  });
}
