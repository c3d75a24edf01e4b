// Checks that the stream client never presents old data as current.

import { check, emit, pass, streams } from "./node";

import assert from "node:assert/strict";
import { distinctEvents, mergeEvents } from "../../../webui/app/data/events";
import * as stream from "../../../webui/app/data/stream";
import { anyOf, fitting, withQuery } from "../../../webui/app/data/topic";

const { outage, topicState } = stream;
const summary = "/v1/summary";
const healthy = (stale = false) => emit({ type: "reload", topic: summary, stale, document: { health: "ok", stale } });
const timeout = { code: "timeout", message: "no response" };
let leave: (() => void)[] = [];

/** visit opens a page with these topics, on a node that responds unless it is dead. */
async function visit(topics: string[], dead = false): Promise<void> {
  for (const stop of leave) stop();
  leave = topics.map(stream.watch);
  await pass(1500);
  if (!dead) await healthy();
}
stream.watch(summary);

await check("a failure of the summary marks the page as stale", async () => {
  await visit([]);
  await emit({ type: "failure", topic: summary, error: timeout });
  await emit({ type: "heartbeat" });
  assert.equal(outage.value?.error?.code, "timeout");
  await healthy();
  assert.equal(outage.value, undefined);
});

await check("a stream without events does not end an outage", async () => {
  await visit([]);
  await pass(5000);
  const [since, opened] = [outage.value?.since, streams.length];
  assert.ok(since);
  await pass(30_000, () => assert.equal(outage.value?.since, since));
  assert.ok(streams.length > opened, "the client has not reconnected");
});

await check("a topic that fails or is stale by itself is reported", async () => {
  const topic = "/v1/filesystems";
  await visit([topic]);
  await emit({ type: "reload", topic, keys: [] });
  assert.equal(stream.outdated.value, undefined);
  await emit({ type: "rows", topic, stale: true });
  assert.ok(stream.outdated.value);
  await healthy(true);
  assert.equal(stream.outdated.value, undefined, "the banner explains a loss of quorum");
  await healthy();
  await emit({ type: "failure", topic, error: timeout });
  assert.match(stream.outdated.value ?? "", /no response/i);
  await visit([]);
  assert.equal(stream.outdated.value, undefined);
});

await check("only a summary that stays stale means a loss of quorum", async () => {
  const staleFor = async (seconds: number) => {
    await healthy(true);
    for (let i = 0; i < seconds; i++) await pass(950).then(() => emit({ type: "heartbeat" }));
    return stream.quorumLost.value;
  };
  await visit([]);
  assert.equal(await staleFor(3), false);
  await healthy();
  assert.equal(await staleFor(3), false, "two changes of leader do not add up");
  assert.equal(await staleFor(2), true);
  await healthy();
  assert.equal(stream.quorumLost.value, false);
});

await check("the data of an earlier visit appears only during an outage, with its age", async () => {
  const topic = "/v1/nodes/n1/drain";
  await visit([topic]);
  await emit({ type: "reload", topic, document: { safe: true } });
  await visit([]);
  await visit([topic]);
  assert.equal(topicState(topic).value.data, undefined);
  await pass(5000);
  assert.deepEqual(topicState(topic).value.data, { safe: true });
  assert.match(stream.outdated.value ?? "", /earlier visit/);
  await visit([], true);
  await visit([topic], true);
  assert.deepEqual(topicState(topic).value.data, { safe: true });
  await emit({ type: "reload", topic, document: { safe: false } });
  assert.deepEqual([topicState(topic).value.data, stream.outdated.value], [{ safe: false }, undefined]);
});

await check("topics beyond the limits of a request fail alone", async () => {
  const long = withQuery("/v1/volumes", { q: "=".repeat(1000) });
  const many = Array.from({ length: 40 }, (_, i) => `/v1/volumes/v${i}`);
  for (const topics of [[long, "/v1/nodes"], many]) {
    await visit(topics);
    const served = streams.at(-1)?.topics ?? [];
    assert.equal(served.length, Math.min(32, topics.length));
    for (const url of topics) assert.equal(topicState(url).value.error?.reason, served.includes(url) ? undefined : "too_large");
    assert.ok(stream.outdated.value);
  }
});

await check("a filter for many long names fits its budget", () => {
  const names = Array.from({ length: 50 }, (_, i) => `iqn.2026-11.io.blockhouse:${"x".repeat(100)}${i}`);
  const some = fitting(names, 1200);
  assert.ok(some.length > 5 && encodeURIComponent(withQuery("", { q: anyOf("t", some) })).length < 1220);
  assert.deepEqual(fitting(["a", "b"], 1200), ["a", "b"]);
});

await check("polled events are merged without duplicates or gaps", () => {
  const event = (node: string, second: number) => ({ node, time: new Date(second * 1000).toISOString(), index: 0, kind: "k", text: "t" });
  const known = [event("n1", 1), event("n2", 2), event("n1", 4)];
  assert.deepEqual(mergeEvents(known, [event("n2", 2), event("n2", 3)], 2), [...known.slice(0, 2), event("n2", 3), known[2]]);
  assert.equal(mergeEvents(known, [event("n2", 5), event("n2", 6)], 2), undefined);
  const flood = Array.from({ length: 1500 }, (_, i) => event("n1", 10 + i));
  assert.deepEqual(mergeEvents(known, flood), [known[1], ...flood.slice(500)]);
});

await check("a fence that every node records is one event, and a later fence is another", () => {
  const fence = (node: string, second: number) => ({ node, time: new Date(second * 1000).toISOString(), index: 0, kind: "node.fenced", text: "node n3 is fenced" });
  const events = [fence("n1", 1), fence("n2", 2), fence("n1", 600), fence("n2", 600)];
  assert.deepEqual(distinctEvents(events), [events[0], events[2]]);
});
