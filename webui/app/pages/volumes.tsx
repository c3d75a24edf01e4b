// The lists of volumes and of deleted volumes.

import { useState } from "preact/hooks";
import * as actions from "../actions";
import type { DeletedVolume, Disk, List, Volume, VolumeRates } from "../api.gen";
import { Measured } from "../charts/performance";
import { total } from "../charts/series";
import { ActionButton, ActionForm, ActionMenu } from "../components/action";
import { Icon } from "../components/icon";
import { Card, Empty, Page, Segments } from "../components/layout";
import { None, Tags, Time, Unknown } from "../components/status";
import { type Column, ListTable } from "../components/table";
import { toast } from "../components/toast";
import { useGet, useList, useMeasured, useSummary } from "../data/hooks";
import { anyOf, fitting, withQuery } from "../data/topic";
import { bytes, compact, latency, plural, sentence } from "../format";
import * as apiPath from "../paths.gen";
import { href, navigate, useParam } from "../router";
import { replicaState } from "../topology/diagram";
import { LostVolumes } from "./lost-volumes";
import { Links, useDefaultReplicas } from "./parts";
import { internalPurpose, VolumeBadge, VolumePage, volumeActions } from "./volume";

function Replicas({ volume }: { volume: Volume }) {
  return (
    <span class="replicas">
      {volume.replicas?.toSorted().map((node) => {
        const [word, tone] = replicaState(volume, node);
        return (
          <span key={node} class={`replica tone-${tone}`} title={word}>
            {node}
            <span class={tone === "ok" || tone === "unknown" ? "visually-hidden" : "small"}> {word}</span>
          </span>
        );
      })}
    </span>
  );
}

/** VolumeTable lists volumes with their current rates. where is a filter in addition to the user's. */
export function VolumeTable(props: Pick<Parameters<typeof ListTable>[0], "where" | "tools" | "empty" | "pageSize">) {
  const [names, setNames] = useState<string[]>([]);
  // Unlike ?volume=, a filter does not fail if one of the volumes has just been deleted.
  // If the names are too long for a URL, the page reads the whole list.
  const select = (field: string, bytes: number) =>
    fitting(names, bytes).length === names.length ? anyOf(field, names) : undefined;
  const some = names.length > 0;
  const query = { q: select("name", 3500), fields: "uuid,used,read_iops,write_iops,write_p99_ns" };
  const rates = useMeasured(useGet<List<VolumeRates>>(some ? withQuery(apiPath.rates, query) : undefined, 10))?.items;
  const disks = useList<Disk>(some ? apiPath.disks : undefined, { q: select("volume", 1500), fields: "volume,host" })
    .data?.items;
  const rate = (v: Volume) => rates?.find((r) => r.uuid === v.uuid);
  const usedBy = (v: Volume) => {
    if (v.shares) return <Links page="shares" names={v.shares} prefix={v.shares.length > 1 ? "shares" : "share"} />;
    if (v.services) return <Links page="services" names={v.services} prefix="service" />;
    const hosts = disks?.filter((d) => d.volume === v.name).map((d) => d.host) ?? [];
    if (hosts.length > 0) return hosts.length > 3 ? plural(hosts.length, "host") : hosts.join(", ");
    return v.luns?.length ? plural(v.luns.length, "LUN") : <None text="not exported" />;
  };
  const columns: Column<Volume>[] = [
    {
      header: "Name",
      sort: "name",
      cell: (v) => (
        <>
          <a href={href("volumes", v.name)}>{v.name}</a>
          {v.internal && <div class="muted">{internalPurpose(v)}</div>}
          {v.labels?.["k8s/claim"] && (
            <div class="muted">
              Claim {v.labels["k8s/namespace"]}/{v.labels["k8s/claim"]}
            </div>
          )}
        </>
      ),
    },
    { header: "Health", sort: "health", cell: (v) => <VolumeBadge volume={v} /> },
    { header: "Size", sort: "size", kind: "numeric", cell: (v) => bytes(v.size) },
    { header: "Used", kind: "numeric", optional: true, cell: (v) => <Measured value={rate(v)?.used} format={bytes} /> },
    { header: "Replicas", sort: "isr", optional: true, cell: (v) => <Replicas volume={v} /> },
    { header: "Primary", sort: "primary", optional: true, cell: (v) => v.primary || <None /> },
    {
      header: "Next",
      sort: "next",
      optional: true,
      cell: (v) => v.next ?? (v.health === "no-quorum" ? <Unknown reason="The cluster has no quorum." /> : <None />),
    },
    {
      header: "IOPS",
      kind: "numeric",
      optional: true,
      cell: (v) => <Measured value={total(rate(v)?.read_iops, rate(v)?.write_iops)} format={compact} />,
    },
    {
      header: "Write p99",
      kind: "numeric",
      optional: true,
      cell: (v) =>
        rate(v)?.write_iops === 0 ? <None text="idle" /> : <Measured value={rate(v)?.write_p99_ns} format={latency} />,
    },
    { header: "Used by", optional: true, cell: usedBy },
    {
      header: "Actions",
      kind: "actions",
      cell: (v) => (
        <ActionMenu
          small
          of={`volume ${v.name}`}
          entries={() => [
            actions.resizeVolume(v),
            !!(v.next || v.lv) && actions.handoverVolume(v),
            ...volumeActions(v),
          ]}
        />
      ),
    },
  ];
  return (
    <ListTable
      {...props}
      label="Volumes"
      path={apiPath.volumes}
      hint="Filter, such as db or primary=n1"
      sort="-health,name"
      columns={columns}
      rowKey={(v) => v.uuid}
      selection={{ name: (v) => !v.internal && `volume ${v.name}`, action: actions.deleteVolumes }}
      onRows={(rows) => setNames(rows.map((v) => v.name).sort())}
    />
  );
}

const deletedColumns: Column<DeletedVolume>[] = [
  { header: "Name", sort: "name", cell: (v) => v.name },
  { header: "Size", sort: "size", kind: "numeric", cell: (v) => bytes(v.size) },
  { header: "Replicas", optional: true, cell: (v) => <Tags items={v.replicas} /> },
  { header: "Deleted", sort: "deleted", optional: true, cell: (v) => <Time value={v.deleted} /> },
  { header: "Kept until", sort: "until", cell: (v) => (v.until ? <Time value={v.until} /> : "you erase it") },
  {
    header: "Actions",
    kind: "actions",
    cell: (v) => (
      <div class="row">
        <ActionButton small action={actions.undeleteVolume(v)} disabled={v.cause && sentence(v.cause)} />
        <ActionButton small action={actions.eraseVolume(v)} />
      </div>
    ),
  },
];

const views: [string, string][] = [
  ["all", "All"],
  ["unhealthy", "Unhealthy"],
  ["internal", "Internal"],
  ["deleted", "Deleted"],
  ["lost", "Adoptable"],
];

/** filters has the filter of each view of the volumes. An unhealthy volume is shown even if it is internal. */
const filters: Record<string, string | undefined> = { unhealthy: "health!=ok", internal: "internal=true" };

function VolumeList() {
  const [view] = useParam("view", "all");
  const none = useSummary().data?.volumes.total === 0;
  const replicas = useDefaultReplicas();
  const create = actions.createVolume(replicas);
  // The two lists have different fields, so the filter and the order do not carry over.
  const tools = (
    <Segments label="Show" options={views} value={view} onChange={(next) => navigate(`/volumes?view=${next}`, true)} />
  );

  let empty = <Empty icon="ok" title="All volumes are healthy" />;
  if (view === "internal") {
    empty = (
      <Empty icon="volume" title="There are no internal volumes">
        The cluster creates and deletes them automatically, for example for the previous versions of shares.
      </Empty>
    );
  } else if (view !== "unhealthy") {
    empty = (
      <>
        <Empty icon="volume" title="Create the first volume" />
        <div class="narrow-form">
          {replicas !== undefined && (
            <ActionForm
              action={create}
              onDone={({ message, warning }) => {
                toast(sentence(message));
                if (warning) toast(sentence(warning), "warn");
              }}
            />
          )}
        </div>
      </>
    );
  }
  return (
    <Page
      title="Volumes"
      description="Virtual disks, each with up to three replicas on different nodes."
      actions={
        <>
          <a class="button" href="/hosts/new-disk">
            <Icon name="host" />
            Disk for a host
          </a>
          {!none && replicas !== undefined && <ActionButton primary icon="plus" action={create} />}
        </>
      }
    >
      <Card flush>
        {view === "deleted" ? (
          <ListTable
            label="Deleted volumes"
            path={apiPath.deletedVolumes}
            sort="-deleted"
            columns={deletedColumns}
            rowKey={(v) => v.uuid}
            tools={tools}
            empty={
              <Empty icon="volume" title="There are no deleted volumes">
                A deleted volume stays here for a while, so that you can undelete it.
              </Empty>
            }
          />
        ) : view === "lost" ? (
          <LostVolumes tools={tools} />
        ) : (
          <VolumeTable where={filters[view] ?? "internal=false"} tools={tools} empty={empty} />
        )}
      </Card>
    </Page>
  );
}

/** VolumesPage shows /volumes and /volumes/NAME. */
export function VolumesPage({ path: [name] }: { path: string[] }) {
  return name === undefined ? <VolumeList /> : <VolumePage name={name} />;
}
