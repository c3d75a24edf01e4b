// The display of a host's paths.

import { Badge } from "../../components/status";
import type { Connection } from "./model";

/** Paths shows for each node whether the host has a session there. */
export function Paths({
  expected,
  connected,
  stale,
}: Pick<Connection, "expected" | "connected"> & { stale?: boolean }) {
  return (
    <span class="tags">
      {[...new Set([...expected, ...connected])].sort().map((node) => {
        if (connected.includes(node)) return <Badge key={node} state="up" label={node} />;
        if (stale) return <Badge key={node} state="unknown" label={`${node} unknown`} />;
        return (
          <Badge key={node} state="missing" tone={connected.length > 0 ? "warn" : "off"} label={`${node} missing`} />
        );
      })}
    </span>
  );
}
