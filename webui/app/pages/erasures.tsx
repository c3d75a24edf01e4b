// The automatic erasures that are due but must wait.

import * as act from "../actions";
import type { Erasure, Erasures } from "../api.gen";
import { ActionButton } from "../components/action";
import { Card, Empty, Notice } from "../components/layout";
import { Time } from "../components/status";
import { type Column, Table } from "../components/table";
import { useCurrent, useGet } from "../data/hooks";
import { sentence } from "../format";
import * as apiPath from "../paths.gen";
import { Detail } from "./parts";

function what(e: Erasure): string {
  const object = {
    replica: `Replica on ${e.node}`,
    snapshot: `Snapshot ${e.snapshot}`,
    backup: `Backups in ${e.repository}`,
  };
  return e.kind === "volume" ? `Volume ${e.volume}` : `${object[e.kind]} of volume ${e.volume}`;
}

const columns: Column<Erasure>[] = [
  { header: "Would erase", cell: (e) => <Detail note={sentence(e.reason)}>{what(e)}</Detail> },
  { header: "Waits because", cell: (e) => <span class="detail">{sentence(e.cause)}</span> },
];

/** WaitingErasures shows the erasures that wait, and nothing if there are none and erasure is not paused. */
export function WaitingErasures() {
  const list = useCurrent(useGet<Erasures>(apiPath.erasures, 10));
  if (!list?.paused && !list?.items?.length) return null;
  return (
    <Card
      flush
      title="Waiting erasures"
      actions={list.paused && <ActionButton small action={act.resumeErasure(list)} />}
    >
      {list.paused && (
        <p class="card-note">
          Automatic erasure has been paused since <Time value={list.since} />, after a restore or a forced quorum.
        </p>
      )}
      {list.warning && <Notice tone="warn">{sentence(list.warning)}</Notice>}
      <Table
        label="Waiting erasures"
        rows={list.items ?? []}
        columns={columns}
        rowKey={(e) => `${e.uuid} ${what(e)}`}
        pageSize={10}
        empty={<Empty title="No erasure is due" />}
      />
    </Card>
  );
}
