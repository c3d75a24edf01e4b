// Forms whose fields are the settings of an object. An edit sends only the settings that the user has
// changed, so that it keeps the secrets and does not undo another administrator's change.

import type { Action, Field, Values } from "./action";
import { args, define, post } from "./define";
import { words } from "./parse";

/** Setting is a field with a flag of clusteradm. Its name is its key in the request. */
export interface Setting extends Field {
  flag: string;
  /** key replaces the name as the key in the request. */
  key?: string;
  /** parse returns the value for the request. A list makes the command repeat the flag. */
  parse?(text: string): unknown;
  /** file is the name of the file from which the command reads the value. */
  file?: string;
  /** zero is the flag's value for an empty field. Without it, the command uses --unset. */
  zero?: string;
}

function valueFor({ kind, parse }: Setting, text: string): unknown {
  if (parse) return parse(text);
  return kind === "checkbox" ? !!text : kind === "multi" ? words(text) : text;
}

function flagsFor(setting: Setting, text: string): string[] {
  const flag = `--${setting.flag}`;
  const value = valueFor(setting, text);
  if (typeof value === "boolean") return [value ? flag : `${flag}=false`];
  if (text === "" || value === "") return setting.zero ? [flag, setting.zero] : ["--unset", setting.flag];
  return (Array.isArray(value) ? value : [setting.file ?? text]).flatMap((item) => [flag, item]);
}

/** collect returns the flags and the request body for the fields that are settings and pass the test. */
function collect(fields: (Field | Setting)[], v: Values, test: (field: Field) => boolean) {
  const settings = fields.filter((f): f is Setting => "flag" in f && test(f));
  return {
    flags: settings.flatMap((s) => flagsFor(s, v[s.name])),
    body: Object.fromEntries(settings.map((s) => [s.key ?? s.name, valueFor(s, v[s.name])])),
  };
}

/** givenSettings returns the flags and the request body for the settings that are not empty. */
export function givenSettings(fields: (Field | Setting)[], v: Values) {
  return collect(fields, v, ({ name }) => v[name] !== "");
}

/** withFlags returns the arguments of a command that has these operands and flags. */
export function withFlags(command: string, operands: string[], flags: string[]): string[] {
  const all = args(command, operands);
  const end = all.includes("--") ? all.indexOf("--") : all.length;
  return [...all.slice(0, end), ...flags, ...all.slice(end)];
}

/** Edit describes the form that edits an object. */
export interface Edit extends Pick<Action, "description" | "role" | "confirm"> {
  /** noun is the kind of the object, such as "schedule". */
  noun: string;
  name: string;
  command: string;
  path: string;
  fields: (Field | Setting)[];
}

/** editSettings returns the action for an Edit. */
export function editSettings({ noun, name, command, path, ...form }: Edit): Action {
  return define<{ changed?: boolean } | undefined>({
    ...form,
    title: `Edit ${noun} ${name}`,
    label: "Edit",
    submit: "Save",
    steps(v) {
      const { flags, body } = collect(form.fields, v, (f) => v[f.name] !== (f.initial ?? ""));
      return flags.length > 0 ? { args: withFlags(command, [name], flags), request: post(path, body) } : [];
    },
    outcome: (_, response) => `The ${noun} ${name} ${response?.changed ? "was changed" : "is unchanged"}.`,
  });
}
