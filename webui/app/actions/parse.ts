// Parsers for the texts of fields. They accept a subset of what clusteradm accepts, and give the
// same values. A parser returns 0 for an invalid text, and its check function explains the fault.

const sizeSyntax = /^(\d+)(?:\.(\d{1,16}))? ?([KMGTP])(?:iB?)?$/i;

/** unitBits returns the power of two that a unit stands for. */
function unitBits(unit: string): number {
  return 10 * ("KMGTP".indexOf(unit.toUpperCase()) + 1);
}

/** parseSize returns the bytes in a size with a binary unit, such as 100G or 1.5 TiB. */
export function parseSize(text: string): number {
  const m = sizeSyntax.exec(text);
  if (!m) return 0;
  const fraction = m[2] ?? "";
  const scaled = BigInt(m[1] + fraction) << BigInt(unitBits(m[3]));
  const divisor = BigInt(10) ** BigInt(fraction.length);
  const bytes = Number(scaled / divisor);
  return scaled % divisor === BigInt(0) && Number.isSafeInteger(bytes) ? bytes : 0;
}

/** checkSize returns what is wrong with a size. */
export function checkSize(text: string): string | undefined {
  if (parseSize(text) > 0) return undefined;
  const number = Number.parseFloat(text);
  if (number === 0) return "The size must be greater than zero.";
  if (number < 0) return "The size must not be negative.";
  const unit = sizeSyntax.exec(text)?.[3];
  if (unit && number * 2 ** unitBits(unit) > Number.MAX_SAFE_INTEGER)
    return "The size is too large. It must be less than 8 PiB.";
  return "Enter a size with a binary unit, such as 500M, 100 GiB or 1.5T. Decimal units (MB, GB) and fractions of a byte are not allowed.";
}

/** sizeText returns a text that parseSize turns into exactly these bytes, or "" for 0. */
export function sizeText(bytes: number | undefined): string {
  if (!bytes) return "";
  let unit = 0;
  let n = bytes / 1024;
  for (; n % 1024 === 0 && unit < 4; unit++) n /= 1024;
  return `${n}${"KMGTP"[unit]}`;
}

const second = 1e9;

/** parseDuration returns the nanoseconds in a duration such as 90s, 1h30m, 7d or 1y. */
export function parseDuration(text: string): number {
  const long = /^(\d{1,4})d$|^(\d{1,2})y$/.exec(text);
  if (long) return (long[1] ? Number(long[1]) : Number(long[2]) * 365) * 86400 * second;
  const m = /^(?:(\d{1,5})h)?(?:(\d{1,6})m)?(?:(\d{1,7})s)?$/.exec(text);
  return m ? (Number(m[1] ?? 0) * 3600 + Number(m[2] ?? 0) * 60 + Number(m[3] ?? 0)) * second : 0;
}

/** checkDuration returns what is wrong with a duration in hours, minutes and seconds. */
export function checkDuration(text: string): string | undefined {
  return parseDuration(text) > 0 && !/[dy]/.test(text) ? undefined : "Enter a duration such as 30s, 15m or 1h30m.";
}

/** checkLongDuration is like checkDuration, but also accepts days and years. */
export function checkLongDuration(text: string): string | undefined {
  return parseDuration(text) > 0 ? undefined : "Enter a duration such as 12h, 90d or 1y.";
}

/** durationText returns the text for a duration in nanoseconds, or "" for 0. */
export function durationText(ns: number | undefined): string {
  const s = Math.ceil((ns ?? 0) / second);
  const parts = [`${Math.floor(s / 3600)}h`, `${Math.floor(s / 60) % 60}m`, `${s % 60}s`];
  return parts.filter((p) => !p.startsWith("0")).join("");
}

/** between returns a check for a whole number from min to max. */
export function between(min: number, max: number): (text: string) => string | undefined {
  // Older releases of clusteradm read a number with a leading zero as octal.
  return (text) =>
    /^(0|[1-9]\d*)$/.test(text) && Number(text) >= min && Number(text) <= max
      ? undefined
      : `Enter a whole number from ${min} to ${max}.`;
}

/** words returns the words of a text that commas or white space separate. */
export function words(text: string): string[] {
  return text.split(/[\s,]+/).filter((w) => w !== "");
}

/** lines returns the trimmed lines of a text that are not empty. */
export function lines(text: string): string[] {
  return text
    .split("\n")
    .map((l) => l.trim())
    .filter((l) => l !== "");
}

/** cut splits a text at the first separator. The second part is empty if there is none. */
export function cut(text: string, separator: string): [string, string] {
  const i = text.indexOf(separator);
  return i < 0 ? [text, ""] : [text.slice(0, i), text.slice(i + separator.length)];
}

/** parsePairs returns the KEY=VALUE lines of a text as an object. */
export function parsePairs(text: string): Record<string, string> {
  return Object.fromEntries(lines(text).map((l) => cut(l, "=")));
}

/** checkPairs returns what is wrong with a text of KEY=VALUE lines. */
export function checkPairs(text: string): string | undefined {
  const seen = new Set<string>();
  for (const line of lines(text)) {
    if (!/^[^\s=]+=/.test(line)) return `The line "${line}" must have the form KEY=VALUE.`;
    const [key] = cut(line, "=");
    if (seen.has(key)) return `The key "${key}" is given twice.`;
    seen.add(key);
  }
  return undefined;
}

/** pairsText returns an object as KEY=VALUE lines. */
export function pairsText(pairs: Record<string, string> | null | undefined): string {
  return Object.entries(pairs ?? {})
    .map(([key, value]) => `${key}=${value}`)
    .sort()
    .join("\n");
}

/** checkPath returns what is wrong with an absolute path. */
export function checkPath(text: string): string | undefined {
  return text.startsWith("/") ? undefined : "Enter an absolute path, which begins with a slash.";
}

/** isInitiatorName reports whether text has one of the prefixes of RFC 7143, section 4.2.7. */
export function isInitiatorName(text: string): boolean {
  return /^(iqn|eui|naa)\./i.test(text);
}

/** parseNetwork returns an IP address or a network in canonical CIDR notation, or "". */
export function parseNetwork(text: string): string {
  const [address, length] = cut(text, "/");
  const v6 = address.includes(":");
  const [count, width] = v6 ? [8, 16] : [4, 8];
  const groups = v6
    ? ipv6Groups(address)
    : address.split(".").map((g) => (between(0, 255)(g) ? Number.NaN : Number(g)));
  if (groups.length !== count || groups.some(Number.isNaN)) return "";
  if (text.includes("/") && between(0, count * width)(length)) return "";
  const bits = length === "" ? count * width : Number(length);
  const masked = groups.map((g, i) => {
    const dropped = Math.min(width, Math.max(0, (i + 1) * width - bits));
    return (g >> dropped) << dropped;
  });
  return `${v6 ? canonicalIPv6(masked.map((g) => g.toString(16)).join(":")) : masked.join(".")}/${bits}`;
}

/** canonicalIPv6 returns an address in the form of RFC 5952, or "" if it is invalid. */
function canonicalIPv6(address: string): string {
  if (!/^[\da-f:]+$/i.test(address)) return "";
  try {
    return new URL(`https://[${address}]`).hostname.slice(1, -1);
  } catch {
    return "";
  }
}

function ipv6Groups(address: string): number[] {
  const canonical = canonicalIPv6(address);
  if (canonical === "") return [];
  const [head, tail] = cut(canonical, "::").map((part) => (part ? part.split(":") : []));
  return [...head, ...Array(8 - head.length - tail.length).fill("0"), ...tail].map((g) => Number.parseInt(g, 16));
}
