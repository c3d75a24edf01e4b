// The tab's single stream of changes. It carries the topics that are on the screen, and its
// heartbeats show whether the node still responds.

import type { ErrorBody, WatchEvent } from "../api.gen";
import { dateTime, sentence } from "../format";
import * as apiPath from "../paths.gen";
import { Store } from "../store";
import { type APIError, get, responseError, toAPIError } from "./client";
import { applyEvent, type TopicState } from "./topic";

/** A node sends an event at least every two seconds, so this silence in ms means that it is gone. */
const silenceLimit = 4000;
/** A connection that stays silent for this many ms is replaced. */
const reconnectAfter = 10_000;
/** A change of leader takes less than this many ms, so a summary that stays stale for longer means a loss of quorum. */
const electionLimit = 4000;
/** This many topics that left the screen are kept, so that a page can show them if the node is gone. */
const keptTopics = 40;
/** A node refuses a stream with more topics, or with a longer URL in bytes. */
const maxTopics = 32;
const maxURL = 4096;

/** summaryTopic is the topic with the cluster's health, which is always being watched. */
export const summaryTopic = apiPath.summary;

const tooLarge: ErrorBody["error"] = {
  code: "usage",
  reason: "too_large",
  message: "the page needs more updates than one request can name",
  next: "shorten the filter, or use clusteradm",
};

interface Topic {
  state: Store<TopicState>;
  watchers: number;
  /** invalid is set if the server rejects the topic, which would fail the whole stream. */
  invalid?: boolean;
  /** kept is the state in which the topic left the screen. It is shown only during an outage. */
  kept?: TopicState;
}

/** Outage describes a stream that delivers no events. */
export interface Outage {
  /** since is the time of the last event, in ms. */
  since: number;
  /** error is the node's response, if it still responds but refuses the stream or cannot read the summary. */
  error?: ErrorBody["error"];
}

/** outage is set while the data on the screen is not being updated. */
export const outage = new Store<Outage | undefined>(undefined);

/** quorumLost is set while the summary has been stale for longer than a change of leader takes. */
export const quorumLost = new Store(false);

/** outdated explains why a part of the screen is not current, unless the banner of the whole page does. */
export const outdated = new Store<string | undefined>(undefined);

/** isRefusal reports whether the node is running but refuses the stream, for example because of a limit. */
export function isRefusal({ error }: Outage): boolean {
  return !!error && error.code !== "unreachable" && error.code !== "timeout";
}

const topics = new Map<string, Topic>();
let current: { query: string; abort: AbortController; started: number } | undefined;
let resume = { query: "", id: "" };
let lastEvent = Date.now();
let refusal: APIError | undefined;
let timer: number | undefined;
let staleSince: number | undefined;

/** topicState returns the state of a topic. It changes only while the topic is watched. */
export function topicState(url: string): Store<TopicState> {
  return topicFor(url).state;
}

function topicFor(url: string): Topic {
  const topic = topics.get(url) ?? { state: new Store<TopicState>({}), watchers: 0 };
  // The map is in the order of last use.
  topics.delete(url);
  topics.set(url, topic);
  return topic;
}

/** watch adds a topic to the stream until the returned function is called. */
export function watch(url: string): () => void {
  const topic = topicFor(url);
  topic.watchers++;
  if (outage.value) showKept();
  connectIn(20);
  return () => {
    if (--topic.watchers === 0) topic.invalid = false;
    connectIn(20);
  };
}

function connectIn(ms: number): void {
  clearTimeout(timer);
  timer = setTimeout(connect, ms);
}

function watched(): [string, Topic][] {
  return [...topics].filter(([, topic]) => topic.watchers > 0);
}

/** showKept gives each topic that has no data the state of its last visit. */
function showKept(): void {
  for (const [, { state, kept }] of watched()) if (kept && !state.value.data) state.set(kept);
}

/** whyOutdated returns why the state of a topic is not current, or undefined. */
function whyOutdated({ state: { value }, kept }: Topic): string | undefined {
  const { error, stale, time = "" } = value;
  if (value === kept) return `Some data is from an earlier visit, at ${dateTime(time)}.`;
  if (outage.value || topics.get(summaryTopic)?.state.value.stale) return undefined;
  // A missing object and an invalid filter are results, which the page shows in their place.
  if (error && error !== tooLarge && (error.code === "not_found" || error.code === "usage")) return undefined;
  if (error) return sentence(error.message);
  return stale ? "The leader did not respond, so some data is from the last state that this node knows." : undefined;
}

function reportOutdated(): void {
  outdated.set(
    watched()
      .map(([, topic]) => whyOutdated(topic))
      .find(Boolean),
  );
}

/** putAside clears the topics that have left the screen, so that the next visit does not take old data for current. */
function putAside(): void {
  const unused = [...topics].filter(([, topic]) => topic.watchers === 0);
  for (const [url] of unused.slice(0, -keptTopics)) topics.delete(url);
  for (const [, topic] of unused) {
    const { value } = topic.state;
    const time = value.error ? value.time : new Date(lastEvent).toISOString();
    if (value.data && value !== topic.kept) topic.kept = { data: value.data, time };
    topic.state.set({});
  }
}

function queryOf(urls: string[]): string {
  return [...urls]
    .sort()
    .map((url) => `topic=${encodeURIComponent(url)}`)
    .join("&")
    .replaceAll("'", "%27"); // as the browser would, which makes the URL longer
}

/** wantedURLs returns the topics of the stream. If they exceed the node's limits, the longest fail alone. */
function wantedURLs(): string[] {
  const urls = watched()
    .filter(([, topic]) => !topic.invalid)
    .map(([url]) => url)
    .sort((a, b) => a.length - b.length || a.localeCompare(b));
  while (urls.length > maxTopics || `${apiPath.watch}?${queryOf(urls)}`.length > maxURL)
    topics.get(urls.pop() ?? "")?.state.set({ error: tooLarge });
  return urls;
}

async function connect(): Promise<void> {
  putAside();
  const urls = wantedURLs();
  const query = queryOf(urls);
  reportOutdated();
  if (query === current?.query) return;
  if (resume.query !== query) resume = { query, id: "" };
  current?.abort.abort();
  const attempt = { query, abort: new AbortController(), started: Date.now() };
  current = attempt;

  let delay = 1000;
  try {
    const headers: Record<string, string> = { Accept: "text/event-stream" };
    if (resume.id) headers["Last-Event-ID"] = resume.id;
    // Unlike EventSource, fetch reveals why the server refuses a stream.
    const response = await fetch(`${apiPath.watch}?${query}`, {
      headers,
      signal: attempt.abort.signal,
      cache: "no-store",
    });
    if (response.ok && response.body) {
      await read(response.body);
    } else {
      refusal = await responseError(response);
      if (refusal.code === "usage" && (await dropInvalid(urls))) delay = 0;
    }
  } catch {
    // The connection has failed. checkSilence reports that unless the next attempt succeeds.
    refusal = undefined;
  }
  if (current !== attempt) return;
  current = undefined;
  connectIn(delay);
}

/** dropInvalid gives each topic that the server rejects its error, and reports whether there was one. */
async function dropInvalid(urls: string[]): Promise<boolean> {
  let found = false;
  for (const url of urls) {
    const topic = topics.get(url);
    if (!topic || topic.state.value.data) continue;
    const error = await get(url).then(() => undefined, toAPIError);
    if (error?.code !== "usage") continue;
    topic.invalid = found = true;
    topic.state.set({ error });
  }
  if (found) lastEvent = Date.now();
  return found;
}

async function read(body: ReadableStream<Uint8Array<ArrayBuffer>>): Promise<void> {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  let id = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = chunk.value.split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    // A part of a long event also shows that the node responds, but the start of a stream does not.
    if (rest.startsWith("data: ")) lastEvent = Date.now();
    for (const line of lines) {
      if (line.startsWith("id: ")) id = line.slice(4);
      if (!line.startsWith("data: ")) continue;
      receive(JSON.parse(line.slice(6)));
      if (id) resume.id = id;
    }
  }
}

function receive(event: WatchEvent): void {
  const topic = topics.get(event.topic ?? "");
  if (topic) {
    topic.state.set(applyEvent(topic.state.value, event));
    topic.kept = undefined;
  }
  lastEvent = Date.now();
  refusal = undefined;
  // Without a current summary, the page must not show the cluster's last health as its present one.
  const { error, time } = topics.get(summaryTopic)?.state.value ?? {};
  if (!error) outage.set(undefined);
  else if (outage.value?.error !== error) outage.set({ since: time ? Date.parse(time) : lastEvent, error });
  reportOutdated();
  reportQuorum();
}

/** reportQuorum updates quorumLost from the time for which the summary has been stale. */
function reportQuorum(): void {
  staleSince = topics.get(summaryTopic)?.state.value.stale ? (staleSince ?? Date.now()) : undefined;
  quorumLost.set(staleSince !== undefined && Date.now() - staleSince >= electionLimit);
}

let lastCheck = Date.now();

function checkSilence(): void {
  const now = Date.now();
  // After a suspended tab wakes up, this timer can run before the events that have arrived.
  const overslept = now - lastCheck > 2000;
  lastCheck = now;
  if (overslept || now - lastEvent < silenceLimit) return;
  if (!outage.value || outage.value.error?.message !== refusal?.message) {
    outage.set({ since: outage.value?.since ?? lastEvent, error: refusal });
    showKept();
    reportOutdated();
  }
  if (current && now - Math.max(lastEvent, current.started) > reconnectAfter) current.abort.abort();
}

setInterval(checkSilence, 250);
setInterval(reportQuorum, 250);
