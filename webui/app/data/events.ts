// Merges the responses of /v1/event-history.

import type { Event } from "../api.gen";

/** keptEvents is the number of events that a node keeps. */
const keptEvents = 1000;

/** eventKey identifies an event. */
export function eventKey(e: Event): string {
  return JSON.stringify([e.node, e.time, e.kind, e.text]);
}

/**
 * mergeEvents returns the known and the fresh events, the oldest first. If fresh holds only the last
 * events of each node, mergeEvents returns undefined when events in between may be missing.
 */
export function mergeEvents(known: Event[], fresh: Event[], last = Number.POSITIVE_INFINITY): Event[] | undefined {
  const keys = new Set(known.map(eventKey));
  const added = fresh.filter((e) => !keys.has(eventKey(e)));
  if (added.length === 0) return known;
  const all = [...known, ...added];
  const kept: Event[] = [];
  for (const node of new Set(all.map((e) => e.node))) {
    if (added.filter((e) => e.node === node).length >= last) return undefined;
    kept.push(...all.filter((e) => e.node === node).slice(-keptEvents));
  }
  return kept.sort((a, b) => Date.parse(a.time) - Date.parse(b.time));
}

/** Events with the same text on different nodes count as one if they are at most this many ms apart. */
const sameEventWithin = 30_000;

/** distinctEvents keeps only the first record of an event that several nodes have recorded, such as a fence. */
export function distinctEvents(events: Event[]): Event[] {
  const same = (a: Event, b: Event) =>
    a.node !== b.node &&
    a.kind === b.kind &&
    a.text === b.text &&
    Math.abs(Date.parse(a.time) - Date.parse(b.time)) <= sameEventWithin;
  return events.filter((e, i) => !events.slice(0, i).some((earlier) => same(earlier, e)));
}

/**
 * notableEvents returns at most limit distinct events, the newest first. It omits the hints of gossip,
 * because the cluster records its own event when it acts on a failure.
 */
export function notableEvents(events: Event[], limit: number): Event[] {
  return distinctEvents(events.filter((e) => e.kind !== "hint"))
    .slice(-limit)
    .reverse();
}
