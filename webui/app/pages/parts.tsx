// Small parts that the pages share.

import type { ComponentChildren } from "preact";
import { defaultReplicas, usualReplicas } from "../actions/fields";
import type { Defaults, Node, Task } from "../api.gen";
import { ActionMenu, type MenuEntry } from "../components/action";
import { Loaded } from "../components/result";
import { Meter, None, type Tone } from "../components/status";
import { type Column, Table } from "../components/table";
import { useGet, useList } from "../data/hooks";
import type { Result } from "../data/topic";
import { byteRate, bytes, duration } from "../format";
import * as apiPath from "../paths.gen";
import { href } from "../router";

/** LinkTo links to the page of an object, such as /volumes/db. */
export function LinkTo({ page, name }: { page: string; name: string | undefined }) {
  return name ? <a href={href(page, name)}>{name}</a> : <None text="–" />;
}

/** Links links to the pages of the first few objects, and counts the others. */
export function Links({ page, names, prefix }: { page: string; names: string[] | null | undefined; prefix?: string }) {
  if (!names?.length) return <None />;
  return (
    <span class="links">
      {prefix && <span class="muted">{prefix}</span>}
      {names.slice(0, 5).map((name) => (
        <LinkTo key={name} page={page} name={name} />
      ))}
      {names.length > 5 && <span class="muted">and {names.length - 5} more</span>}
    </span>
  );
}

/** Detail shows a value with a smaller line below it. */
export function Detail({ note, children }: { note: ComponentChildren; children: ComponentChildren }) {
  return (
    <div class="detail">
      {children}
      {note && <div class="detail-note">{note}</div>}
    </div>
  );
}

/** menuColumn returns the last column of a table, which has the actions of each row. */
export function menuColumn<T>(of: (row: T) => string, entries: (row: T) => MenuEntry[]): Column<T> {
  return {
    header: "Actions",
    kind: "actions",
    cell: (row) => <ActionMenu small of={of(row)} entries={() => entries(row)} />,
  };
}

/** ResultTable is a Table for a short list that has been read as a whole. */
export function ResultTable<T>({
  result,
  ...table
}: { result: Result<{ items: T[] }> } & Omit<Parameters<typeof Table<T>>[0], "rows">) {
  return <Loaded result={result}>{({ items }) => <Table {...table} rows={items} />}</Loaded>;
}

/** combine returns one result for several. It has data only when all of them have data. */
export function combine<T extends unknown[]>(...results: { [K in keyof T]: Result<T[K]> }): Result<T> {
  const failed = results.find((r) => r.error);
  const data = results.every((r) => r.data !== undefined) ? (results.map((r) => r.data) as T) : undefined;
  return { data, error: failed?.error, time: failed?.time };
}

/**
 * useDefaultReplicas returns the number of replicas that a form preselects, or undefined while it is
 * loading. A failed read selects the usual number.
 */
export function useDefaultReplicas(): number | undefined {
  const nodes = useList<Node>(apiPath.nodes, { fields: "name,roles,state" });
  const { data, error } = useGet<Defaults>(apiPath.defaults, 30);
  if (!data && !error) return undefined;
  const configured = data?.replicas ?? 0;
  return nodes.data ? defaultReplicas(configured, nodes.data.items) : nodes.error && (configured || usualReplicas);
}

/** taskTones has the tones of the task states that differ from those of other objects. */
export const taskTones: Record<string, Tone> = { running: "busy", waiting: "warn" };

/** Progress shows how far an operation is. */
export function Progress({ label, of }: { label: string; of: Pick<Task, "done" | "size" | "rate" | "eta_ns"> }) {
  const { done = 0, size, rate, eta_ns: eta } = of;
  if (!size) return <None text="not measured" />;
  const parts = [`${bytes(done)} of ${bytes(size)}`, rate && byteRate(rate), eta && `${duration(eta)} left`];
  return (
    <Detail note={parts.filter(Boolean).join(" · ")}>
      <Meter value={done} max={size} label={label} />
    </Detail>
  );
}
