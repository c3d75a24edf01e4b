// The data on the nodes' disks that belongs to no volume.

import type { ComponentChildren } from "preact";
import * as act from "../actions";
import type { List, LostVolume } from "../api.gen";
import { Empty } from "../components/layout";
import { Tags, Time } from "../components/status";
import type { Column } from "../components/table";
import { useGet } from "../data/hooks";
import { bytes, sentence } from "../format";
import * as apiPath from "../paths.gen";
import { Detail, menuColumn, ResultTable } from "./parts";

function origin({ set_aside: aside, cause }: LostVolume) {
  if (!aside) return <Detail note={cause && sentence(cause)}>The cluster state has no record of it.</Detail>;
  return (
    <Detail note={aside.partial && "A resync was running, so some blocks are newer than others."}>
      Set aside at <Time value={aside.time} />, after {aside.reason}
    </Detail>
  );
}

const columns: Column<LostVolume>[] = [
  { header: "Name", sort: "name", cell: (v) => <Detail note={v.name && v.uuid}>{v.name || v.uuid}</Detail> },
  { header: "Size", sort: "size", kind: "numeric", optional: true, cell: (v) => bytes(v.size) },
  { header: "Nodes", optional: true, cell: (v) => <Tags items={v.replicas} /> },
  { header: "Origin", cell: origin },
  menuColumn(
    (v) => `adoptable volume ${v.uuid}`,
    (v) => [act.adoptVolume(v), v.set_aside && act.discardReplica(v)],
  ),
];

/** LostVolumes lists the volumes that wait for their adoption, and the set-aside replicas. */
export function LostVolumes({ tools }: { tools: ComponentChildren }) {
  return (
    <>
      <div class="table-tools">{tools}</div>
      <ResultTable
        label="Adoptable volumes"
        result={useGet<List<LostVolume>>(apiPath.lostVolumes, 30)}
        columns={columns}
        rowKey={(v) => v.uuid}
        empty={
          <Empty icon="volume" title="There is nothing to adopt">
            After a restore of the cluster, a forced quorum or a forced promotion, data that belongs to no volume stays
            here.
          </Empty>
        }
      />
    </>
  );
}
