// The tab's single stream of changes. It carries the topics that are on the screen, and its
// heartbeats show whether the node still responds.

import type { WatchEvent } from "../api.gen";
import { Store } from "../store";
import { type APIError, get, responseError, toAPIError } from "./client";
import { applyEvent, type TopicState } from "./topic";

/** A node sends an event at least every two seconds, so this silence in ms means that it is gone. */
const silenceLimit = 4000;
/** A connection that stays silent for this many ms is replaced. */
const reconnectAfter = 10_000;
/** This many topics that left the screen are kept, so that a page can show them if the node is gone. */
const keptTopics = 40;

interface Topic {
  state: Store<TopicState>;
  watchers: number;
  /** invalid is set if the server rejects the topic, which would fail the whole stream. */
  invalid?: boolean;
}

/** Outage describes a stream that delivers no events. */
export interface Outage {
  /** since is the time of the last event, in ms. */
  since: number;
  /** error is the node's response, if it still responds but refuses the stream. */
  error?: APIError;
}

/** outage is set while the data on the screen is not being updated. */
export const outage = new Store<Outage | undefined>(undefined);

/** isRefusal reports whether the node is running but refuses the stream, for example because of a limit. */
export function isRefusal({ error }: Outage): boolean {
  return !!error && error.code !== "unreachable";
}

const topics = new Map<string, Topic>();
let current: { query: string; abort: AbortController; started: number } | undefined;
let resume = { query: "", id: "" };
let lastEvent = Date.now();
let refusal: APIError | undefined;
let timer: number | undefined;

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

async function connect(): Promise<void> {
  const unused = [...topics].filter(([, topic]) => topic.watchers === 0);
  for (const [url] of unused.slice(0, -keptTopics)) topics.delete(url);

  const urls = [...topics].filter(([, topic]) => topic.watchers > 0 && !topic.invalid).map(([url]) => url);
  const query = urls
    .sort()
    .map((url) => `topic=${encodeURIComponent(url)}`)
    .join("&");
  if (query === current?.query) return;
  // An old error, such as that of a volume that did not exist yet, must not appear on the next visit.
  for (const [, topic] of unused) if (!topic.state.value.data) topic.state.set({});
  if (resume.query !== query) resume = { query, id: "" };
  current?.abort.abort();
  const attempt = { query, abort: new AbortController(), started: Date.now() };
  current = attempt;

  let delay = 1000;
  try {
    const headers: Record<string, string> = { Accept: "text/event-stream" };
    if (resume.id) headers["Last-Event-ID"] = resume.id;
    // Unlike EventSource, fetch reveals why the server refuses a stream.
    const response = await fetch(`/v1/watch?${query}`, { headers, signal: attempt.abort.signal, cache: "no-store" });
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
    for (const line of lines) {
      if (line.startsWith("id: ")) id = line.slice(4);
      if (!line.startsWith("data: ")) continue;
      const event: WatchEvent = JSON.parse(line.slice(6));
      const state = topics.get(event.topic ?? "")?.state;
      state?.set(applyEvent(state.value, event));
      resume.id = id;
    }
    lastEvent = Date.now();
    refusal = undefined;
    outage.set(undefined);
  }
}

let lastCheck = Date.now();

function checkSilence(): void {
  const now = Date.now();
  // After a suspended tab wakes up, this timer can run before the events that have arrived.
  const overslept = now - lastCheck > 2000;
  lastCheck = now;
  if (overslept || now - lastEvent < silenceLimit) return;
  if (!outage.value || outage.value.error?.message !== refusal?.message)
    outage.set({ since: lastEvent, error: refusal });
  if (current && now - Math.max(lastEvent, current.started) > reconnectAfter) current.abort.abort();
}

setInterval(checkSilence, 250);
