// Small displays of a state or a value. A state always has a word and a shape as well as a color.

import { dateTime, isSet } from "../format";
import { Icon } from "./icon";

/** Tone is the meaning of a state, which selects its color and its icon. */
export type Tone = "ok" | "warn" | "bad" | "busy" | "info" | "off" | "unknown";

const states: [Tone, string][] = [
  ["ok", "ok online ready running primary in-sync serving open done finished mounted up"],
  ["warn", "degraded suspect stale blocked drained standby frozen"],
  ["bad", "faulted no-quorum lost fenced failed down denied refused error"],
  ["busy", "creating loading removing resyncing new joining leaving starting stopping opening pending moving"],
  ["off", "stopped left closed idle skipped disabled offline"],
];

/** toneOf returns the tone of one of the API's state words. */
export function toneOf(state: string): Tone {
  return states.find(([, words]) => words.split(" ").includes(state))?.[0] ?? "unknown";
}

/** Badge shows a state. By default the state's word is the label and selects the tone. */
export function Badge({ state, label, tone = toneOf(state) }: { state: string; label?: string; tone?: Tone }) {
  return (
    <span class={`badge tone-${tone}`}>
      <Icon name={tone} />
      {label ?? (state === "no-quorum" ? "no quorum" : state || "unknown")}
    </span>
  );
}

/** Unknown stands for a value that cannot be determined. Never show such a value as 0. */
export function Unknown({ reason }: { reason: string }) {
  return (
    <span class="unknown" title={reason}>
      <span aria-hidden="true">?</span>
      <span class="visually-hidden">Unknown. {reason}</span>
    </span>
  );
}

/** None stands for a value that is known to be absent. */
export function None({ text = "none" }: { text?: string }) {
  return <span class="muted">{text}</span>;
}

/** Time shows a time of the API in the browser's time zone. */
export function Time({ value }: { value: string | undefined }) {
  if (!isSet(value)) return <None text="–" />;
  return (
    <time class="nowrap" dateTime={value} title={value}>
      {dateTime(value)}
    </time>
  );
}

/** Tags shows short texts, such as roles or labels. */
export function Tags({ items }: { items: string[] | null | undefined }) {
  if (!items?.length) return <None />;
  return (
    <span class="tags">
      {items.map((item) => (
        <span key={item} class="tag">
          {item}
        </span>
      ))}
    </span>
  );
}

/** Meter is a bar that shows value as a part of max. The label is its accessible name. */
export function Meter({
  value,
  max,
  label,
  tone = "info",
}: {
  value: number;
  max: number;
  label: string;
  tone?: Tone;
}) {
  const percent = max > 0 ? Math.max(0, Math.min(100, (value / max) * 100)) : 0;
  // Preact sets a style object through the CSSOM, which the content security policy allows.
  return (
    <span class={`meter tone-${tone}`} role="progressbar" aria-label={label} aria-valuenow={Math.round(percent)}>
      <span style={{ width: `${percent}%` }} />
    </span>
  );
}
