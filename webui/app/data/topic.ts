// The state of one topic of /v1/watch, and the syntax of list queries. api.WatchEvent and
// api.ListQuery define both.

import type { ErrorBody, WatchEvent } from "../api.gen";

/** Rows is one page of a list. */
export interface Rows<T> {
  items: T[];
  /** total counts the matching items on all pages. */
  total: number;
  /** next is the cursor of the next page, if there is one. */
  next?: string;
}

/** Result is the state of a read. Both data and error are missing while it loads. */
export interface Result<T> {
  /** data stays when a later read fails, unless the object no longer exists. */
  data?: T;
  error?: ErrorBody["error"];
  /** time is when data was read. */
  time?: string;
}

/** TopicState is the result of a topic, with the rows of a list by their keys. */
export interface TopicState extends Result<unknown> {
  rows?: Map<string, unknown>;
  /** stale is set if no leader has confirmed the data. */
  stale?: boolean;
}

/** applyEvent returns the state of a topic after an event. */
export function applyEvent(state: TopicState, event: WatchEvent): TopicState {
  if (event.type === "failure") {
    return event.error?.code === "not_found" ? { error: event.error } : { ...state, error: event.error };
  }
  if (event.type === "reload" && !event.keys) return { data: event.document, time: event.time, stale: event.stale };
  if (event.type !== "reload" && event.type !== "rows") return state;
  const changed = new Map(event.rows?.map((row) => [row.key, row.item]));
  const keys = event.keys ?? [...(state.rows?.keys() ?? [])];
  const rows = new Map(keys.map((key) => [key, changed.get(key) ?? state.rows?.get(key)]));
  const data: Rows<unknown> = { items: [...rows.values()], total: event.total ?? rows.size, next: event.next };
  return { data, rows, time: event.time, stale: event.stale };
}

/** Query holds the parameters of a list. Empty parameters are left out. */
export type Query = Record<string, string | number | undefined>;

/** withQuery appends parameters to a path, which may have a query already. */
export function withQuery(path: string, query: Query): string {
  const params = Object.entries(query)
    .filter(([, value]) => value !== undefined && value !== "")
    .map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`);
  return params.length ? `${path}${path.includes("?") ? "&" : "?"}${params.join("&")}` : path;
}

/** literal quotes a text for a list's filter, so that none of its characters acts as an operator. */
export function literal(text: string): string {
  return `"${text.replace(/["\\]/g, "\\$&")}"`;
}

/** anyOf returns the filter for items whose field equals one of the values, or undefined if there are none. */
export function anyOf(field: string, values: string[]): string | undefined {
  return values.length ? `${field}=${values.map(literal).join("|")}` : undefined;
}

/**
 * fitting returns as many of the first values as a filter from anyOf can name with this many bytes in
 * the URL of a stream. A node accepts only 4,096 bytes for all topics together.
 */
export function fitting(values: string[], bytes: number): string[] {
  let used = 0;
  return values.filter((value) => {
    used += encodeURIComponent(encodeURIComponent(`${literal(value)}|`)).length;
    return used <= bytes;
  });
}
