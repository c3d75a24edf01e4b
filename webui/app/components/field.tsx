// The inputs of a form.

import { useId, useState } from "preact/hooks";
import type { Field, Option, Source } from "../actions/action";
import { cut, words } from "../actions/parse";
import { useGet, useLive } from "../data/hooks";
import { count, sentence } from "../format";

interface FieldProps {
  field: Field;
  value: string;
  /** error says what is wrong with the value. */
  error?: string;
  /** autocomplete tells a password manager what a password field is for. */
  autocomplete?: string;
  onChange(value: string): void;
}

/** useChoices reads the choices of a source. */
function useChoices(source: Source | undefined) {
  const read = useGet<{ items: never[] | null }>(source?.watch ? undefined : source?.path);
  const watched = useLive<{ items: never[] }>(source?.watch ? source.path : undefined);
  const { data, error } = source?.watch ? watched : read;
  const options = (data?.items ?? []).flatMap((item) => source?.option(item) ?? []);
  return { options, error, loading: !!source && !data && !error };
}

/** A picker has a filter if it has more choices than fewChoices, and shows at most maxChoices unselected ones. */
const fewChoices = 10;
const maxChoices = 50;

interface PickerProps extends Pick<FieldProps, "field" | "value" | "onChange"> {
  options: Option[];
  loading: boolean;
  /** attributes are those of each input. */
  attributes: object;
}

/** Picker is the list of a "multi" or "grants" field. */
function Picker({ field, value, options, loading, attributes, onChange }: PickerProps) {
  const [filter, setFilter] = useState("");
  const grants = field.kind === "grants";
  const entries = (text = "") => new Map(words(text).map((word) => (grants ? cut(word, ":") : [word, "on"])));
  const chosen = entries(value);
  const set = (name: string, state: string) => {
    if (state) chosen.set(name, state);
    else chosen.delete(name);
    onChange([...chosen].map(([key, access]) => (grants ? `${key}:${access}` : key)).join(","));
  };
  // A stored name may no longer be a choice, and the user must still be able to see and remove it.
  const unknown = [...entries(field.initial).keys()].filter((name) => !options.some((o) => o.value === name));
  const all = [...unknown.map((name) => ({ value: name, label: name })), ...options];
  const matching = all.filter((o) => o.label.toLowerCase().includes(filter.trim().toLowerCase()));
  const shown = matching.filter((o, i) => i < maxChoices || chosen.has(o.value));
  return (
    <>
      {all.length > fewChoices && (
        <input
          type="search"
          aria-label={`Filter ${field.label}`}
          placeholder="Filter"
          value={filter}
          onInput={(event) => setFilter(event.currentTarget.value)}
          onKeyDown={(event) => event.key === "Enter" && event.preventDefault()}
        />
      )}
      <div class={grants ? "choices grants" : "choices"}>
        {shown.map((o) =>
          grants ? (
            <label key={o.value} class="check">
              <span>{o.label}</span>
              <select
                {...attributes}
                value={chosen.get(o.value) ?? ""}
                onInput={(event) => set(o.value, event.currentTarget.value)}
              >
                <option value="">Not listed</option>
                <option value="ro">Read</option>
                <option value="rw">Read and write</option>
              </select>
            </label>
          ) : (
            <label key={o.value} class="check">
              <input
                {...attributes}
                type="checkbox"
                checked={chosen.has(o.value)}
                onChange={(event) => set(o.value, event.currentTarget.checked ? "on" : "")}
              />
              {o.label}
            </label>
          ),
        )}
        {shown.length === 0 && <span class="muted">{loading ? "Loading…" : "There is nothing to choose."}</span>}
      </div>
      {all.length > fewChoices && (
        <p class="field-help" role="status">
          {count(chosen.size)} of {count(all.length)} selected.
          {shown.length < matching.length && " Use the filter to find those that are not shown."}
        </p>
      )}
    </>
  );
}

/** FieldInput is one labeled input, with its help and its error. */
export function FieldInput({ field, value, error, autocomplete, onChange }: FieldProps) {
  const id = useId();
  const { kind } = field;
  const lists = [useChoices(field.source), useChoices(field.otherSource)];
  const offered = [...(field.options ?? []), ...lists.flatMap((list) => list.options)];
  const options: Option[] = [...new Map(offered.map((o) => [o.value, o])).values()];
  const failure = lists.find((list) => list.error)?.error;
  const problem = error ?? (failure && `The choices cannot be read. ${sentence(failure.message)}`);
  const loading = lists.some((list) => list.loading);

  const notes = (
    <div id={`${id}-notes`}>
      {problem && <p class="field-error">{problem}</p>}
      {field.help && <p class="field-help">{field.help}</p>}
    </div>
  );
  const common = { name: field.name, "aria-invalid": error ? true : undefined, "aria-describedby": `${id}-notes` };

  if (kind === "checkbox") {
    return (
      <div class="field">
        <label class="check">
          <input
            {...common}
            type="checkbox"
            checked={value === "on"}
            onChange={(event) => onChange(event.currentTarget.checked ? "on" : "")}
          />
          {field.label}
        </label>
        {notes}
      </div>
    );
  }
  if (kind === "multi" || kind === "grants") {
    return (
      <fieldset class="field">
        <legend class="label">{field.label}</legend>
        <Picker {...{ field, value, options, loading, onChange }} attributes={common} />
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
