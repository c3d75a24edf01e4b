// The type of an action, and the functions with which a dialog validates, shows and performs one.
// Nothing in this directory touches the DOM, so that a test can compare each action with clusteradm.

/** Role is the least role that may perform an action. */
export type Role = "viewer" | "operator" | "admin";

/**
 * Values holds the text of each field by its name. A checkbox is "on" or "", and the choices of a
 * "multi" field are separated by commas. So are those of a "grants" field, each as NAME:ro or NAME:rw.
 */
export type Values = Record<string, string>;

/** Option is one choice of a "select" or "multi" field. */
export interface Option {
  value: string;
  label: string;
}

/** Source names an API list that provides further choices for a field. */
export interface Source {
  /** path is the route of the list, with its query. */
  path: string;
  /** watch reads the list from the stream, which also accepts fields that a leader of an older release lacks. */
  watch?: boolean;
  /** option returns the choice for an item of the list, or undefined to leave the item out. */
  option(item: never): Option | undefined;
}

/** Field is one input of an action's form. */
export interface Field {
  name: string;
  label: string;
  kind: "text" | "password" | "lines" | "select" | "multi" | "grants" | "checkbox";
  help?: string;
  placeholder?: string;
  initial?: string;
  required?: boolean;
  /** advanced moves the field into the collapsed part of the form. */
  advanced?: boolean;
  /** options are the fixed choices. They are listed before the choices from source. */
  options?: Option[];
  /** source provides the choices of a "select" or "multi" field, and suggestions for a "text" field. */
  source?: Source;
  /** otherSource provides choices that are listed after those from source. */
  otherSource?: Source;
  /** when reports whether the field applies. Other fields are hidden and count as empty. */
  when?(values: Values): boolean;
  /** check returns what is wrong with a text that is not empty, or undefined. */
  check?(text: string, values: Values): string | undefined;
}

/** Request is one request to the API. */
export interface Request {
  method: "GET" | "POST" | "DELETE";
  path: string;
  body?: unknown;
  /** confirm replaces the text that the user has typed, if that text confirms several objects at once. */
  confirm?: string;
}

/** Send makes a request and returns the response's document. It rejects with the API's error. */
export type Send = <T>(request: Request, verify?: Verify) => Promise<T>;

/** Verify returns why a request must not be sent, or undefined. */
export type Verify = () => Promise<string | undefined>;

/** Subject is the object that the user saw. Its name may pass to another object while a dialog is open. */
export interface Subject {
  /** path reads the object that has the name now. */
  path: string;
  /** same reports whether the response describes the object that the user saw. */
  same(now: never): boolean;
  /** change says what has happened otherwise, such as "volume db was replaced". */
  change: string;
}

/** Outcome is the result of an action. */
export interface Outcome {
  /** message says what has happened, in one sentence. */
  message: string;
  /** warning is the server's warning about the change. */
  warning?: string;
  /** outputs are texts that the user must see, so the dialog stays open to show them. */
  outputs?: Output[];
  /** failures lists the objects that an action on several objects has left unchanged, each with the cause. */
  failures?: { name: string; cause: string }[];
}

/** Output is a text to copy, such as a token. If it has a filename, it is offered as a download. */
export interface Output {
  label: string;
  text: string;
  filename?: string;
  /** unique marks a text that exists only in this page, so the browser asks before it drops the text. */
  unique?: boolean;
}

/** Confirmation is a word that the user must type before a destructive action. */
export interface Confirmation {
  word: string;
  /** warning states what is lost. */
  warning: string;
  /** items names the objects, if there are several. */
  items?: string[];
}

/** Action is something that a user can do to one object or to the cluster. */
export interface Action {
  /** title is the heading of the dialog, such as "Resize volume db". */
  title: string;
  /** label is the text of the button that opens the dialog and of the one that submits it. */
  label: string;
  /** submit replaces the label on the button that submits the form. */
  submit?: string;
  description: string;
  role: Role;
  /** danger marks an action that destroys data or interrupts I/O. */
  danger?: boolean;
  /** subject is read again immediately before the first request. */
  subject?: Subject;
  fields: Field[];
  /** confirm makes the dialog ask for a word, and pass the typed text as the value "confirm". */
  confirm?: Confirmation;
  /** commands returns the arguments of each equivalent clusteradm command. Use commandLine. */
  commands(values: Values): string[][];
  /** run makes the requests. Use perform. */
  run(values: Values, send: Send): Promise<Outcome>;
}

/** initialValues returns the values with which the form of an action starts. */
export function initialValues(action: Action): Values {
  return Object.fromEntries(action.fields.map((f) => [f.name, f.initial ?? ""]));
}

/** visibleFields returns the fields that apply to the current values. */
export function visibleFields(action: Action, values: Values): Field[] {
  return action.fields.filter((f) => f.when?.(values) ?? true);
}

/** effectiveValues trims the texts, except passwords, and empties the fields that do not apply. */
function effectiveValues(action: Action, values: Values): Values {
  const out: Values = { confirm: (values.confirm ?? "").trim() };
  const visible = visibleFields(action, values);
  for (const f of action.fields) {
    const text = visible.includes(f) ? (values[f.name] ?? "") : "";
    out[f.name] = f.kind === "password" ? text : text.trim();
  }
  return out;
}

/** validate returns what is wrong with each invalid field, by the field's name or "confirm". */
export function validate(action: Action, values: Values): Record<string, string> {
  const errors: Record<string, string> = {};
  const effective = effectiveValues(action, values);
  for (const f of visibleFields(action, values)) {
    const text = effective[f.name];
    const missing = f.kind === "select" || f.kind === "multi" ? "Make a choice." : "Enter a value.";
    const error = text === "" ? f.required && missing : f.check?.(text, effective);
    if (error) errors[f.name] = error;
  }
  if (action.confirm && effective.confirm !== action.confirm.word) {
    errors.confirm = `Type ${action.confirm.word} to confirm.`;
  }
  return errors;
}

/** quote returns text as one word of a POSIX shell command. */
export function quote(text: string): string {
  return /^[\w./:=,@%+-]+$/.test(text) ? text : `'${text.replaceAll("'", `'\\''`)}'`;
}

/**
 * commandLine returns the shell commands that do the same as the action, one on each line. A
 * required field that is still empty appears as its name in capitals. Secrets never appear. The
 * result is empty for an action that only the console has.
 */
export function commandLine(action: Action, values: Values): string {
  const effective = effectiveValues(action, values);
  for (const f of visibleFields(action, values)) {
    if (f.required && effective[f.name] === "") effective[f.name] = f.name.toUpperCase();
  }
  return action
    .commands(effective)
    .map((args) => ["clusteradm", ...args].map(quote).join(" "))
    .join("\n");
}

/** perform runs an action whose values validate has accepted. */
export function perform(action: Action, values: Values, send: Send): Promise<Outcome> {
  let unverified = action.subject;
  return action.run(effectiveValues(action, values), (request, verify) => {
    const subject = unverified;
    unverified = undefined;
    if (!subject) return send(request, verify);
    return send(request, async () =>
      subject.same(await send<never>({ method: "GET", path: subject.path }))
        ? undefined
        : `nothing was changed, because ${subject.change} since this dialog was opened`,
    );
  });
}
