// Functions that turn the API's numbers and times into text.

/** round returns n with at most three significant digits, without rounding the integer part. */
function round(n: number): string {
  return String(n >= 100 ? Math.round(n) : Number(n.toPrecision(n >= 1 ? 3 : 2)));
}

/** bytes formats a size in binary units, such as "1.5 GiB". */
export function bytes(n: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  let unit = 0;
  for (; n >= 1023.5 && unit < units.length - 1; unit++) n /= 1024;
  return `${unit === 0 ? Math.round(n) : round(n)} ${units[unit]}`;
}

/** byteRate formats bytes per second. */
export function byteRate(n: number): string {
  return `${bytes(n)}/s`;
}

/** count formats a whole number with thousands separators. */
export function count(n: number): string {
  // toLocaleString loads the browser's locale data, which would delay the first screen.
  return String(Math.round(n)).replace(/\B(?=(\d{3})+$)/g, ",");
}

/** compact formats a rate briefly, such as "12.4k". */
export function compact(n: number): string {
  if (n >= 999_500) return `${round(n / 1e6)}M`;
  return n >= 999.5 ? `${round(n / 1e3)}k` : round(n);
}

/** plural returns a count with its noun, such as "1 volume" or "2 volumes". */
export function plural(n: number, noun: string, nouns = `${noun}s`): string {
  return `${count(n)} ${n === 1 ? noun : nouns}`;
}

/** duration formats nanoseconds, which is the unit of every duration in the API. */
export function duration(ns: number): string {
  if (ns <= 0) return "0 s";
  if (ns < 999_500) return `${round(ns / 1e3)} µs`;
  if (ns < 999_500_000) return `${round(ns / 1e6)} ms`;
  if (ns < 59.5e9) return `${round(ns / 1e9)} s`;
  const s = Math.round(ns / 1e9);
  const pair = (major: number, majorUnit: string, minor: number, minorUnit: string) =>
    `${Math.floor(major)} ${majorUnit}${minor >= 1 ? ` ${Math.floor(minor)} ${minorUnit}` : ""}`;
  if (s < 3600) return pair(s / 60, "min", s % 60, "s");
  if (s < 86400) return pair(s / 3600, "h", (s % 3600) / 60, "min");
  return pair(s / 86400, "d", (s % 86400) / 3600, "h");
}

/** latency formats nanoseconds with two digits, because the histograms are no more precise. */
export function latency(ns: number): string {
  return duration(Number(ns.toPrecision(2)));
}

/** isSet reports whether a time of the API has a value. Go encodes a missing time as the year 1. */
export function isSet(time: string | undefined): time is string {
  return !!time && !time.startsWith("0001-");
}

// The first formatter loads the browser's locale data, which would delay the first screen.
let clockFormat: Intl.DateTimeFormat | undefined;
let dayFormat: Intl.DateTimeFormat | undefined;

/** day formats the day of a time, such as "Dec 3". */
export function day(time: string | number): string {
  dayFormat ??= new Intl.DateTimeFormat("en-US", { month: "short", day: "numeric" });
  return dayFormat.format(new Date(time));
}

/** clock formats the time of day in the browser's time zone, such as "14:02:09". */
export function clock(time: string | number): string {
  clockFormat ??= new Intl.DateTimeFormat("en-US", { timeStyle: "medium", hourCycle: "h23" });
  return clockFormat.format(new Date(time));
}

/** dateTime formats a time, with its day unless it is today, and with its year unless it is this year. */
export function dateTime(time: string | number): string {
  const date = new Date(time);
  const now = new Date();
  if (date.toDateString() === now.toDateString()) return clock(time);
  const year = date.getFullYear() === now.getFullYear() ? "" : ` ${date.getFullYear()},`;
  return `${day(time)},${year} ${clock(time)}`;
}

/**
 * sentence turns a message of the API into a sentence. It keeps the case of a first word that may
 * be a name, such as "n3" or "db-logs".
 */
export function sentence(text: string): string {
  const capitalized = /^[a-z]+[ :,]/.test(text) ? text[0].toUpperCase() + text.slice(1) : text;
  return text === "" || /[.!?]$/.test(text) ? capitalized : `${capitalized}.`;
}
