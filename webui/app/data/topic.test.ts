import { deepStrictEqual as equal } from "node:assert";
import { test } from "node:test";
import type { WatchEvent } from "../api.gen";
import { anyOf, applyEvent, type TopicState, withQuery } from "./topic";

function after(...events: Omit<WatchEvent, "time">[]): TopicState {
  return events.reduce((state: TopicState, event) => applyEvent(state, { time: "", ...event }), {});
}

const row = (key: string, item: string) => ({ key, item });
const first: Omit<WatchEvent, "time"> = {
  type: "reload",
  keys: ["a", "b"],
  rows: [row("a", "A"), row("b", "B")],
  total: 9,
  next: "b",
};

test("a changed row keeps its place", () => {
  const state = after(first, { type: "rows", rows: [row("a", "A2")], total: 9, next: "b" });
  equal(state.data, { items: ["A2", "B"], total: 9, next: "b" });
});

test("keys add, remove and reorder rows", () => {
  const state = after(first, { type: "rows", keys: ["c", "a"], rows: [row("c", "C")], total: 2 });
  equal(state.data, { items: ["C", "A"], total: 2, next: undefined });
  equal(after(first, { type: "rows", keys: [] }).data, { items: [], total: 0, next: undefined });
});

test("a failure keeps the data unless the object is gone", () => {
  const loaded = { type: "reload", document: "doc" } as const;
  const timeout = { type: "failure", error: { code: "timeout", message: "" } } as const;
  equal([after(loaded, timeout).data, after(loaded, timeout).error?.code], ["doc", "timeout"]);
  equal(after(loaded, timeout, loaded).error, undefined);
  equal(after(loaded, { type: "failure", error: { code: "not_found", message: "" } }).data, undefined);
});

test("names stay text in a filter and in a URL", () => {
  equal(anyOf("name", ['a"|b', "c\\ d"]), 'name="a\\"|b"|"c\\\\ d"');
  equal(anyOf("name", []), undefined);
  equal(
    withQuery("/v1/x?a=1", { q: "b&c=#", sort: "", after: undefined, limit: 0 }),
    "/v1/x?a=1&q=b%26c%3D%23&limit=0",
  );
});
