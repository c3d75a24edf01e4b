// The newest events of the cluster.

import type { Event, EventHistory } from "../api.gen";
import { Card } from "../components/layout";
import { Loaded } from "../components/result";
import { Time } from "../components/status";
import { eventKey, notableEvents } from "../data/events";
import { useGet } from "../data/hooks";
import { sentence } from "../format";
import * as apiPath from "../paths.gen";

const shown = 4;

/** fetched is the number of events to read from each node, so that enough remain without the hints of gossip. */
const fetched = 40;

function EventList({ events }: { events: Event[] }) {
  if (events.length === 0) return <p class="card-note">There are no recent events.</p>;
  return (
    <ul class="items">
      {events.map((event) => (
        <li key={eventKey(event)} class="event">
          <Time value={event.time} />
          <span title={event.text}>{sentence(event.text)}</span>
        </li>
      ))}
    </ul>
  );
}

/** RecentEvents is a card with the newest events. */
export function RecentEvents() {
  const all = (
    <a class="button small quiet" href="/events">
      Show all<span class="visually-hidden"> events</span>
    </a>
  );
  return (
    <Card title="Recent events" actions={all} flush>
      <Loaded result={useGet<EventHistory>(`${apiPath.eventHistory}?last=${fetched}`, 5)}>
        {({ events, missing }) => (
          <>
            <EventList events={notableEvents(events ?? [], shown)} />
            {missing && <p class="card-note">The events of {Object.keys(missing).join(", ")} are missing.</p>}
          </>
        )}
      </Loaded>
    </Card>
  );
}
