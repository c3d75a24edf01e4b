// A fake node and a fake clock for the console's stream client. Import this file before that client.

import assert from "node:assert/strict";

let now = Date.UTC(2027, 0, 1);
const timers = new Map<number, { at: number; every?: number; run(): void }>();
let lastTimer = 0;
const start = (run: () => void, ms: number, every?: number) => (timers.set(++lastTimer, { at: now + ms, every, run }), lastTimer);

/** streams holds every stream that the client has opened, and requests its other requests. */
export const streams: { topics: string[]; write(text: string): void }[] = [];
export const requests: string[] = [];
/** replies maps "METHOD PATH" to a function that returns the status and the document. */
export const replies = new Map<string, () => [number, unknown]>();

const encoder = new TextEncoder();
const ok = (body: unknown, status = 200) => ({ ok: status === 200, status, body, json: async () => body });

Date.now = () => now;
Object.assign(globalThis, {
  setTimeout: (run: () => void, ms: number) => start(run, ms),
  setInterval: (run: () => void, ms: number) => start(run, ms, ms),
  clearTimeout: (id: number) => timers.delete(id),
  async fetch(url: string, { method = "GET", signal }: RequestInit) {
    const { pathname, searchParams } = new URL(url, "https://n1");
    const topics = searchParams.getAll("topic");
    // These are the limits of node/feature/access and node/feature/watch.
    if (url.length > 4096 || topics.length > 32) return ok({ error: { code: "usage", message: "too large" } }, 400);
    if (pathname !== "/v1/watch") {
      requests.push(`${method} ${pathname}`);
      const [status, body] = replies.get(`${method} ${pathname}`)?.() ?? [200, {}];
      return ok(body, status);
    }
    return ok(
      new ReadableStream({
        start(body) {
          signal?.addEventListener("abort", () => body.error(new Error("aborted")));
          streams.push({ topics, write: (text) => body.enqueue(encoder.encode(text)) });
          body.enqueue(encoder.encode("retry: 1000\n\n"));
        },
      }),
    );
  },
});

/** pass lets time pass, and calls each after every 50 ms. */
export async function pass(ms: number, each?: () => void): Promise<void> {
  for (const end = now + ms; now < end; each?.()) {
    now += 50;
    for (const [id, timer] of [...timers].filter(([, t]) => t.at <= now)) {
      if (timer.every) timer.at += timer.every;
      else timers.delete(id);
      timer.run();
    }
    await new Promise(setImmediate);
  }
}

/** emit sends an event on the newest stream. */
export function emit(event: { type: string; topic?: string; [field: string]: unknown }): Promise<void> {
  const stream = streams.at(-1);
  assert.ok(stream && (!event.topic || stream.topics.includes(event.topic)), `no stream has the topic ${event.topic}`);
  stream.write(`data: ${JSON.stringify({ time: new Date(now).toISOString(), ...event })}\n\n`);
  return pass(50);
}

/** check runs one check, and makes the script fail if the check throws. */
export async function check(name: string, body: () => Promise<void> | void): Promise<void> {
  try {
    await body();
  } catch (error) {
    console.error(`FAIL ${name}: ${(error as Error).message}`);
    process.exitCode = 1;
  }
}
