// The newest events of the cluster.

import type { EventHistory } from "../api.gen";
import { Card } from "../components/layout";
import { Loaded } from "../components/result";
import { Time } from "../components/status";
import { distinctEvents, eventKey } from "../data/events";
import { useGet } from "../data/hooks";
import { sentence } from "../format";

const shown = 4;

/** RecentEvents is a card with the newest events. */
export function RecentEvents() {
  const all = (
    <a class="button small quiet" href="/events">
      Show all<span class="visually-hidden"> events</span>
    </a>
  );
  return (
    <Card title="Recent events" actions={all} flush>
      <Loaded result={useGet<EventHistory>(`/v1/event-history?last=${shown}`, 5)}>
        {({ events, missing }) => (
          <>
            {events?.length ? (
              <ul class="items">
                {distinctEvents(events)
                  .slice(-shown)
                  .reverse()
                  .map((event) => (
                    <li key={eventKey(event)} class="event">
                      <Time value={event.time} />
                      <span title={event.text}>{sentence(event.text)}</span>
                    </li>
                  ))}
              </ul>
            ) : (
              <p class="card-note">The nodes have recorded no events since they started.</p>
            )}
            {missing && <p class="card-note">The events of {Object.keys(missing).join(", ")} are missing.</p>}
          </>
        )}
      </Loaded>
    </Card>
  );
}
