// The newest events of the node that serves the page.

import { useEffect, useState } from "preact/hooks";
import type { Event } from "../api.gen";
import { Card } from "../components/layout";
import { Loaded } from "../components/result";
import { Time } from "../components/status";
import { responseError, unreachable } from "../data/client";
import { useSummary } from "../data/hooks";
import type { Result } from "../data/topic";
import { sentence } from "../format";

async function readEvents(): Promise<Result<Event[]>> {
  try {
    const response = await fetch("/v1/events?follow=0&last=4", { signal: AbortSignal.timeout(30_000) });
    if (!response.ok) return { error: await responseError(response) };
    const lines = (await response.text()).split("\n").filter((line) => line.startsWith("data: "));
    const data = lines.map((line): Event => JSON.parse(line.slice(6))).reverse();
    return { data, error: undefined, time: new Date().toISOString() };
  } catch {
    return { error: unreachable };
  }
}

/** RecentEvents is a card with the newest events. */
export function RecentEvents() {
  const [result, setResult] = useState<Result<Event[]>>({});
  // Most events change the summary, so the timer only has to catch the others.
  useEffect(() => {
    let active = true;
    const read = () => readEvents().then((next) => active && setResult((old) => ({ ...old, ...next })));
    void read();
    const timer = setInterval(() => document.hidden || read(), 10_000);
    return () => {
      active = false;
      clearInterval(timer);
    };
  }, [useSummary().data]);

  const all = (
    <a class="button small quiet" href="/events">
      Show all<span class="visually-hidden"> events</span>
    </a>
  );
  return (
    <Card title="Recent events" actions={all} flush>
      <Loaded result={result}>
        {(events) =>
          events.length === 0 ? (
            <p class="card-note">The node has recorded no events since it started.</p>
          ) : (
            <ul class="items">
              {events.map((event) => (
                <li key={event.time + event.text} class="event">
                  <Time value={event.time} />
                  <span title={event.text}>{sentence(event.text)}</span>
                </li>
              ))}
            </ul>
          )
        }
      </Loaded>
    </Card>
  );
}
