// The snapshots of all volumes, of one volume, and one snapshot with the preview of its rollback.

import * as act from "../actions";
import type { Snapshot, SnapshotRollbackPlan, SnapshotUsage, Volume, VolumeRollback } from "../api.gen";
import { ActionButton, ActionMenu, type MenuEntry } from "../components/action";
import { Card, Empty, Facts, Notice, Page } from "../components/layout";
import type { Done } from "../components/opened";
import { Loaded, NextAction } from "../components/result";
import { Badge, None, Tags, Time, Unknown } from "../components/status";
import { type Column, ListTable } from "../components/table";
import { useCurrent, useGet, useLive, useSummary } from "../data/hooks";
import { anyOf } from "../data/topic";
import { bytes, latency, sentence } from "../format";
import * as apiPath from "../paths.gen";
import { href, navigate } from "../router";
import { Detail, Links, LinkTo, menuColumn, Progress } from "./parts";
import { ScheduleCard } from "./schedules";

const purposes: Record<string, string | undefined> = {
  rollback: "before a rollback",
  copy: "source of a clone or export",
  sync: "for a replica that copies snapshots",
};

const purposeOf = (s: Snapshot) =>
  [purposes[s.purpose] ?? s.purpose, s.by, s.consistent && "application-consistent", s.held && "held"]
    .filter(Boolean)
    .join(" · ");
const pageOf = (s: Snapshot) => href("snapshots", s.volume, s.name);

function Used({ used }: { used: number }) {
  return useSummary().data?.stale ? <Unknown reason="The cluster has no quorum." /> : bytes(used);
}

function State({ snapshot: s }: { snapshot: Snapshot }) {
  const notes = [
    s.cause,
    s.damaged && `damaged on ${s.damaged.join(", ")}`,
    s.missing && `missing on ${s.missing.join(", ")}`,
  ];
  const note = notes.filter(Boolean).join("; ");
  return (
    <Detail note={note && sentence(note)}>
      <Badge state={s.state} tone={s.damaged || s.missing ? "warn" : undefined} />
    </Detail>
  );
}

function entries(s: Snapshot, onRemoved: Done = () => undefined): MenuEntry[] {
  const ready = s.state === "ready";
  const holdable = ready && ["manual", "schedule", "rollback"].includes(s.purpose);
  return [
    ready && act.cloneSnapshot(s),
    ready && act.createBackup({ volume: s.volume, snapshot: s.name }),
    holdable && (s.held ? act.releaseSnapshot(s) : act.holdSnapshot(s)),
    !s.held && { action: act.removeSnapshot(s), onDone: onRemoved },
  ];
}

const columns: Column<Snapshot>[] = [
  {
    header: "Snapshot",
    sort: "name",
    cell: (s) => (
      <Detail note={purposeOf(s)}>
        <a href={pageOf(s)}>{s.name}</a>
      </Detail>
    ),
  },
  { header: "Volume", sort: "volume", cell: (s) => <LinkTo page="volumes" name={s.volume} /> },
  { header: "State", sort: "state", cell: (s) => <State snapshot={s} /> },
  { header: "Taken", sort: "created", optional: true, cell: (s) => <Time value={s.created} /> },
  { header: "Used", sort: "used", kind: "numeric", optional: true, cell: (s) => <Used used={s.used} /> },
  menuColumn(
    (s) => `snapshot ${s.volume}@${s.name}`,
    (s) => [s.state === "ready" && { href: pageOf(s), label: "Roll back" }, ...entries(s)],
  ),
];

function SnapshotTable({ volume }: { volume?: Volume }) {
  return (
    <ListTable
      label="Snapshots"
      path={apiPath.snapshots}
      where={volume && anyOf("volume_uuid", [volume.uuid])}
      columns={columns.filter((c) => !volume || c.sort !== "volume")}
      rowKey={(s) => `${s.volume_uuid}/${s.id}`}
      selection={{ name: (s) => !s.held && `snapshot ${s.volume}@${s.name}`, action: act.removeSnapshots }}
      sort="-created"
      pageSize={volume ? 10 : 50}
      empty={
        <Empty icon="snapshot" title="There are no snapshots yet">
          A snapshot lets you undo a mistake or a failed upgrade.
        </Empty>
      }
    />
  );
}

/** VolumeSnapshots lists the snapshots of one volume, with their quota. */
export function VolumeSnapshots({ volume: v }: { volume: Volume }) {
  const usage = useCurrent(useLive<SnapshotUsage>(href("v1", "volumes", v.name, "snapshot-quota")));
  const dependent = v.clone && v.clone.state !== "independent" && "The volume still reads from another snapshot.";
  const actions = (
    <>
      {usage && (
        <span class="muted">
          <Used used={usage.used} /> {usage.quota < 0 ? "used" : `of ${bytes(usage.quota)} used`}
        </span>
      )}
      {usage && <ActionButton small action={act.setSnapshotQuota(v, usage)} />}
      <ActionButton
        small
        icon="plus"
        action={act.createSnapshot(v)}
        disabled={v.rollback ? "The volume is being rolled back." : dependent}
      />
    </>
  );
  return (
    <Card flush title="Snapshots" actions={actions}>
      <SnapshotTable volume={v} />
    </Card>
  );
}

/** RollbackProgress shows an unfinished rollback. */
export function RollbackProgress({ rollback: r }: { rollback: VolumeRollback }) {
  const link = (name: string) => <a href={href("snapshots", r.volume, name)}>{name}</a>;
  return (
    <Card title="Rollback" actions={<ActionButton small action={act.abortRollback({ name: r.volume })} />}>
      <Facts
        items={[
          ["To snapshot", link(r.snapshot)],
          ["Undo snapshot", r.undo ? link(r.undo) : <None />],
          ["Progress", <Progress key="progress" label="Rollback" of={r} />],
          ["Waiting", r.why && sentence(r.why)],
          ["Next step", r.paused && "Open a snapshot and roll back again, or abort the rollback."],
        ]}
      />
    </Card>
  );
}

function RollbackPlan({ snapshot: s }: { snapshot: Snapshot }) {
  const result = useGet<SnapshotRollbackPlan>(href("v1", "snapshots", s.volume, s.id, "rollback"), 3);
  const showVolume = () => location.pathname === pageOf(s) && navigate(href("volumes", s.volume));
  return (
    <Card title="Roll back to this snapshot">
      <Loaded result={result}>
        {({ obstacles, warnings, space }) => (
          <div class="stack">
            <p>
              The current contents are kept in a new snapshot, which needs about {bytes(space)} on each replica. Newer
              snapshots are kept too.
            </p>
            {obstacles?.map((o) => (
              <Notice key={o.message} tone="warn">
                <p>{sentence(o.message)}</p>
                <NextAction error={o} />
              </Notice>
            )) ?? <Notice tone="ok">No host or service is using the volume.</Notice>}
            {warnings?.map((text) => (
              <Notice key={text} tone="warn">
                {sentence(text)}
              </Notice>
            ))}
            <div class="row">
              <ActionButton action={act.rollBack(s)} onDone={showVolume} />
            </div>
          </div>
        )}
      </Loaded>
    </Card>
  );
}

function Details({ snapshot: s }: { snapshot: Snapshot }) {
  return (
    <Card title="Details">
      <Facts
        items={[
          ["State", <State key="state" snapshot={s} />],
          [s.group ? "Volumes" : "Volume", <Links key="volumes" page="volumes" names={s.group ?? [s.volume]} />],
          ["Taken", <Time key="taken" value={s.created} />],
          ["Purpose", purposeOf(s)],
          ["Size", bytes(s.size)],
          ["Used", <Used key="used" used={s.used} />],
          ["Writes held for", s.hold_ns && latency(s.hold_ns)],
          ["Nodes", <Links key="nodes" page="nodes" names={s.nodes} />],
          ["Read by", s.clones && <Links page="volumes" names={s.clones} />],
          ["Labels", s.labels && <Tags items={Object.entries(s.labels).map((label) => label.join("="))} />],
        ]}
      />
    </Card>
  );
}

function SnapshotPage({ volume, name }: { volume: string; name: string }) {
  const result = useGet<Snapshot>(href("v1", "snapshots", volume, name), 3);
  const found = result.data;
  const leave = () => location.pathname === href("snapshots", volume, name) && navigate("/snapshots", true);
  return (
    <Page
      title={`${volume}@${name}`}
      parent={{ href: "/snapshots", label: "Snapshots" }}
      actions={found && <ActionMenu of={`snapshot ${volume}@${name}`} entries={() => entries(found, leave)} />}
    >
      <Loaded result={result}>
        {(s) => (
          <div class="split">
            {s.state === "ready" && <RollbackPlan snapshot={s} />}
            <Details snapshot={s} />
          </div>
        )}
      </Loaded>
    </Page>
  );
}

/** SnapshotsPage lists all snapshots, or shows the one that the path names. */
export function SnapshotsPage({ path: [volume, name] }: { path: string[] }) {
  if (volume && name) return <SnapshotPage volume={volume} name={name} />;
  const actions = (
    <>
      <ActionButton action={act.scheduleSnapshots()} />
      <ActionButton primary icon="plus" action={act.createSnapshot()} />
    </>
  );

  return (
    <Page title="Snapshots" description="Earlier contents of volumes, on the same disks." actions={actions}>
      <Card flush>
        <SnapshotTable />
      </Card>
      <ScheduleCard jobs={["snapshot"]} empty="No schedule takes snapshots" />
    </Page>
  );
}
