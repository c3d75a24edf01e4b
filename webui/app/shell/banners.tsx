// The banners that say why the page is not current, and where the user can continue.

import { useEffect, useRef } from "preact/hooks";
import type { WebSession } from "../api.gen";
import { Notice } from "../components/layout";
import { useSummary } from "../data/hooks";
import { refreshSession, useSession } from "../data/session";
import { isRefusal, outage, quorumLost } from "../data/stream";
import { dateTime, sentence } from "../format";
import { useLocation } from "../router";
import { useStore } from "../store";

function OtherNodes({ session }: { session: WebSession | undefined }) {
  const { pathname, search } = useLocation();
  const others = (session?.others ?? []).toSorted((a, b) => Number(b.online) - Number(a.online)).slice(0, 5);
  if (others.length === 0) return null;
  return (
    <div class="row">
      {others.map((peer) => (
        <a key={peer.node} class="button small" href={peer.continue + encodeURIComponent(pathname + search)}>
          Open this page on {peer.node}
          {!peer.online && " (was offline)"}
        </a>
      ))}
    </div>
  );
}

/** Banners shows the banner for a node that does not respond, waits for a leader or has no quorum. */
export function Banners() {
  const session = useSession();
  const down = useStore(outage);
  const lost = useStore(quorumLost);
  const { data: summary, time } = useSummary();
  const node = session?.node ?? location.hostname;

  // The links to the other nodes must be current before this node fails.
  const nodeStates = JSON.stringify(summary?.nodes);
  useEffect(() => void (session && refreshSession()), [nodeStates]);

  // The cluster state stops changing when quorum is lost, so the first stale read dates it.
  const staleSince = useRef<string | undefined>(undefined);
  staleSince.current = summary?.stale ? (staleSince.current ?? time) : undefined;

  let banner = null;
  if (down) {
    banner = (
      <Notice tone="bad" title={`Node ${node} ${isRefusal(down) ? "refuses to send updates" : "does not respond"}.`}>
        <p>
          {down.error && `${sentence(down.error.message)} `}
          This page is stale. It shows data as of {dateTime(down.since)}, and changes are disabled until updates arrive
          again.
        </p>
        <OtherNodes session={session} />
      </Notice>
    );
  } else if (summary?.stale && !lost) {
    banner = (
      <Notice tone="info" title={`Node ${node} is waiting for a leader.`}>
        A change of leader takes a few seconds. Until a leader responds, this page is stale and changes are disabled.
      </Notice>
    );
  } else if (summary?.stale) {
    banner = (
      <Notice tone="bad" title={`Node ${node} has no quorum.`}>
        <p>
          This page is stale. It shows what {node} knows as of {dateTime(staleSince.current ?? Date.now())}, at Raft
          index {summary.index}. Changes are disabled until the node can reach a majority of the voters. The node stops
          serving I/O at the latest when its lease and the grace period <code>lease.t_orphan</code> have expired.
        </p>
        <p>Another node can show current data only if that node is running and has quorum.</p>
        <OtherNodes session={session} />
      </Notice>
    );
  }
  return (
    <section class="banners" aria-label="Connection">
      <div role="alert">{banner}</div>
    </section>
  );
}
