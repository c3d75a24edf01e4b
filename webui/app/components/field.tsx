// The inputs of a form.

import { useId } from "preact/hooks";
import type { Field, Option } from "../actions/action";
import type { List } from "../api.gen";
import { useGet } from "../data/hooks";
import { sentence } from "../format";

interface FieldProps {
  field: Field;
  value: string;
  /** error says what is wrong with the value. */
  error?: string;
  /** autocomplete tells a password manager what a password field is for. */
  autocomplete?: string;
  onChange(value: string): void;
}

/** FieldInput is one labeled input, with its help and its error. */
export function FieldInput({ field, value, error, autocomplete, onChange }: FieldProps) {
  const id = useId();
  const { kind, source } = field;
  const list = useGet<List<never>>(source?.path);
  const fetched = (list.data?.items ?? []).flatMap((item) => source?.option(item) ?? []);
  const options: Option[] = [...new Map([...(field.options ?? []), ...fetched].map((o) => [o.value, o])).values()];
  const problem = error ?? (list.error && `The choices cannot be read. ${sentence(list.error.message)}`);
  const loading = !!source && !list.data && !list.error;

  const notes = (
    <div id={`${id}-notes`}>
      {problem && <p class="field-error">{problem}</p>}
      {field.help && <p class="field-help">{field.help}</p>}
    </div>
  );
  const common = { name: field.name, "aria-invalid": error ? true : undefined, "aria-describedby": `${id}-notes` };
  const checkbox = (label: string, checked: boolean, set: (checked: boolean) => void) => (
    <label key={label} class="check">
      <input {...common} type="checkbox" checked={checked} onChange={(event) => set(event.currentTarget.checked)} />
      {label}
    </label>
  );

  if (kind === "checkbox") {
    return (
      <div class="field">
        {checkbox(field.label, value === "on", (checked) => onChange(checked ? "on" : ""))}
        {notes}
      </div>
    );
  }
  if (kind === "multi") {
    const chosen = value.split(",").filter(Boolean);
    const toggle = (choice: string, on: boolean) => (on ? [...chosen, choice] : chosen.filter((c) => c !== choice));
    return (
      <fieldset class="field">
        <legend class="label">{field.label}</legend>
        <div class="choices">
          {options.map((o) =>
            checkbox(o.label, chosen.includes(o.value), (on) => onChange(toggle(o.value, on).join(","))),
          )}
          {options.length === 0 && <span class="muted">{loading ? "Loading…" : "There is nothing to choose."}</span>}
        </div>
        {notes}
      </fieldset>
    );
  }

  const input = {
    ...common,
    id,
    value,
    "aria-required": field.required,
    onInput: (event: Event) => onChange((event.currentTarget as HTMLInputElement).value),
  };
  const text = { ...input, placeholder: field.placeholder, spellcheck: false, autocapitalize: "off" as const };
  const choices = options.map((o) => (
    <option key={o.value} value={o.value}>
      {o.label}
    </option>
  ));
  return (
    <div class="field">
      <label class="label" for={id}>
        {field.label}
      </label>
      {kind === "select" && (
        <select {...input}>
          {!options.some((o) => o.value === value) && (
            <option value={value}>{value || (loading ? "Loading…" : "Choose…")}</option>
          )}
          {choices}
        </select>
      )}
      {kind === "lines" && <textarea {...text} rows={5} />}
      {kind === "password" && <input {...text} type="password" autocomplete={autocomplete ?? "new-password"} />}
      {kind === "text" && (
        <input {...text} type="text" autocomplete="off" list={options.length ? `${id}-list` : undefined} />
      )}
      {kind === "text" && options.length > 0 && <datalist id={`${id}-list`}>{choices}</datalist>}
      {notes}
    </div>
  );
}
