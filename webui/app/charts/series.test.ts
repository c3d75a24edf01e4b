import { deepStrictEqual as equal } from "node:assert";
import { test } from "node:test";
import { daysUntilFull, firstShown, longestPauses, total } from "./series";

const days = (n: number) => Array.from({ length: n }, (_, day) => day);

function forecast(n: number, used: (day: number) => number | null, size = (_: number) => 1000) {
  const left = daysUntilFull(
    days(n).map((day) => day * 86400),
    days(n).map(used),
    days(n).map(size),
  );
  return left && Math.round(left);
}

test("a sum with an unknown part is unknown", () => {
  equal([total(0, 0), total(1, null), total(undefined, 1)], [0, undefined, undefined]);
});

test("a chart starts at the first record, but has at least 30 steps", () => {
  const from = (start: number) => days(100).map((i) => (i >= start ? 0 : null));
  equal([firstShown(100, from(50), from(40)), firstShown(100, from(99)), firstShown(100, from(100))], [40, 70, 70]);
});

test("each step has its longest pause", () => {
  const at = (seconds: number, pause_ns: number) => ({ time: new Date(seconds * 1000).toISOString(), pause_ns });
  equal(longestPauses([10, 20, 30], [at(5, 9), at(10, 2), at(19, 1), at(45, 3)]), [2, null, 3]);
});

test("the forecast needs seven days of growth", () => {
  equal(
    forecast(11, (day) => day * 10),
    90,
  );
  equal(
    forecast(11, (day) => (day === 5 ? null : day * 10)),
    90,
  );
  equal(
    forecast(7, (day) => day * 10),
    undefined,
  );
  equal(
    forecast(11, () => 500),
    Number.POSITIVE_INFINITY,
  );
});

test("the forecast ignores the time in which a node was missing", () => {
  equal(
    forecast(
      11,
      (day) => (day < 2 ? 300 : 500),
      (day) => (day < 2 ? 600 : 1000),
    ),
    Number.POSITIVE_INFINITY,
  );
});
