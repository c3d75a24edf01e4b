// Calculations on the performance history.

import type { HistoryFailover } from "../api.gen";

/** Values is one quantity over time. An unknown value is null. */
export type Values = (number | null)[];

/** total returns a + b, or undefined if either is unknown. */
export function total(a: number | null | undefined, b: number | null | undefined): number | undefined {
  return a == null || b == null ? undefined : a + b;
}

/** firstShown returns the first step of a chart. It skips the time before the recording began, but keeps 30 steps. */
export function firstShown(steps: number, ...series: Values[]): number {
  const known = series.map((values) => values.findIndex((value) => value !== null)).filter((i) => i >= 0);
  return Math.max(0, Math.min(steps - 30, ...known));
}

/** longestPauses returns the longest pause in each step, in nanoseconds. time is the start of each step. */
export function longestPauses(time: number[], failovers: Pick<HistoryFailover, "time" | "pause_ns">[]): Values {
  const pauses: Values = time.map(() => null);
  for (const failover of failovers) {
    const at = Date.parse(failover.time) / 1000;
    const step = time.findLastIndex((start) => start <= at);
    if (step >= 0) pauses[step] = Math.max(pauses[step] ?? 0, failover.pause_ns);
  }
  return pauses;
}

/**
 * daysUntilFull extends the linear trend of the used space. It returns Infinity if the space is not
 * shrinking, and undefined if less than seven days are recorded.
 */
export function daysUntilFull(time: number[], used: Values, size: Values): number | undefined {
  const capacity = size.findLast((value) => value !== null);
  if (!capacity) return undefined;
  // A sum over fewer or more disks is not comparable, so a step counts only at about the present size.
  const points = time.flatMap((t, i) => {
    const bytes = used[i];
    return bytes !== null && Math.abs((size[i] ?? 0) - capacity) <= capacity / 100 ? [{ day: t / 86400, bytes }] : [];
  });
  const last = points.at(-1);
  if (!last || last.day - points[0].day < 7) return undefined;
  const mean = (f: (point: (typeof points)[0]) => number) => points.reduce((sum, p) => sum + f(p), 0) / points.length;
  const middle = mean((p) => p.day);
  const slope = mean((p) => (p.day - middle) * (p.bytes - last.bytes)) / mean((p) => (p.day - middle) ** 2);
  return slope > 0 ? Math.max(0, capacity - last.bytes) / slope : Number.POSITIVE_INFINITY;
}
