import { deepStrictEqual as equal } from "node:assert";
import { test } from "node:test";
import { bytes, compact, count, duration, isSet, latency, sentence } from "./format";

test("a number that rounds up moves to the next unit", () => {
  equal([0, 1023, 1536, 1048575, 100 * 2 ** 30].map(bytes), ["0 B", "1023 B", "1.5 KiB", "1 MiB", "100 GiB"]);
  equal([0, 0.14, 999.6, 12_400, 999_900].map(compact), ["0", "0.14", "1k", "12.4k", "1M"]);
  equal([999_900, 4.1e8, 59.9e9, 80e9, 3600e9, 90_000e9].map(duration), [
    "1 ms",
    "410 ms",
    "1 min",
    "1 min 20 s",
    "1 h",
    "1 d 1 h",
  ]);
  equal(latency(41_234_567), "41 ms");
});

test("a count has thousands separators", () => {
  equal([0, 999, 5000, 1234567].map(count), ["0", "999", "5,000", "1,234,567"]);
});

test("the zero time of Go is not set", () => {
  equal([undefined, "", "0001-01-01T00:00:00Z", "2020-01-01T00:00:00Z"].map(isSet), [false, false, false, true]);
});

test("a sentence keeps the spelling of a leading name", () => {
  equal(["node n3 is lost", "n3 is lost", "db-logs is full.", ""].map(sentence), [
    "Node n3 is lost.",
    "n3 is lost.",
    "db-logs is full.",
    "",
  ]);
});
