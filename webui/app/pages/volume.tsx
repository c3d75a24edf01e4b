// One volume: who serves it, whether its replicas are equal, who uses it, and how fast it is.

import * as actions from "../actions";
import type { BackupRef, Clone, Replica, Scrub, Volume, VolumeUse } from "../api.gen";
import { Measured, Performance, RateStats, useHistory } from "../charts/performance";
import { ActionButton, ActionMenu, type MenuEntry } from "../components/action";
import { Card, Empty, Facts, Page, Stat } from "../components/layout";
import { Loaded } from "../components/result";
import { Badge, Meter, None, Tags, Time, Unknown } from "../components/status";
import { type Column, Table } from "../components/table";
import { useCurrent, useLive } from "../data/hooks";
import { byteRate, bytes, count, duration, plural, sentence } from "../format";
import { href, navigate } from "../router";
import { replicaState, Topology } from "../topology/diagram";
import { Detail, Progress } from "./parts";
import { ObjectProblems } from "./problems";
import { RollbackProgress, VolumeSnapshots } from "./snapshots";

/** VolumeBadge shows the health of a volume, or its state while it is being created or removed. */
export function VolumeBadge({ volume }: { volume: Volume }) {
  if (volume.health === "no-quorum") return <Badge state="unknown" />;
  if (volume.rollback) return <Badge state="rolling back" tone={volume.rollback.why ? "bad" : "busy"} />;
  return <Badge state={volume.state === "ready" ? volume.health : volume.state} />;
}

/** internalPurpose says why the cluster keeps an internal volume. */
export function internalPurpose({ clone, deleted_name: deleted, state }: Volume): string {
  return state === "hidden" || !clone
    ? `Internal: keeps the snapshots of the deleted volume ${deleted ?? "of a tenant"}`
    : `Internal: previous version ${clone.volume}@${clone.snapshot}`;
}

/** volumeActions returns the less common actions of a volume. */
export function volumeActions(v: Volume): MenuEntry[] {
  const page = href("volumes", v.name);
  const leave = (to: string) => location.pathname === page && navigate(to, true);
  const replicas = v.replicas?.length ?? 0;
  return [
    { href: `/hosts/new-disk?volume=${encodeURIComponent(v.name)}`, label: "Attach to a host" },
    actions.createLUN({ volume: v.name }),
    { action: actions.renameVolume(v), onDone: (_, values) => leave(href("volumes", values.name.trim())) },
    ...(v.lv ? [] : [actions.createSnapshot(v), actions.cloneVolume(v), actions.createBackup({ volume: v.name })]),
    actions.labelVolume(v),
    actions.limitVolume(v),
    actions.setVolumeCache(v),
    !v.store && actions.reserveVolume(v),
    (replicas > 1 || !!v.min_in_sync) && actions.setMinInSync(v),
    v.integrity && (v.checksums?.scrub?.state === "running" ? actions.stopScrub(v) : actions.scrubVolume(v)),
    replicas > 1 && (v.compared?.state === "running" ? actions.stopVerify(v) : actions.verifyVolume(v)),
    v.state === "loading" && actions.acceptVolume(v),
    v.health === "faulted" && (!v.rollback || !!v.rollback.why) && actions.forcePromote(v),
    { action: actions.deleteVolume(v), onDone: () => leave("/volumes") },
  ];
}

function ReplicaDetail({ volume, replica: r }: { volume: Volume; replica: Replica }) {
  if (volume.health === "no-quorum") return <Unknown reason="The cluster has no quorum." />;
  if (r.state === "resyncing") {
    const done = r.done ?? 0;
    const speed = r.rate ? ` at ${byteRate(r.rate)}` : "";
    return (
      <div class="progress">
        <Meter label={`Resync of the replica on ${r.node}`} value={done} max={done + r.dirty} />
        {`${bytes(r.dirty)} left${speed}${r.eta_ns ? `, ready in ${duration(r.eta_ns)}` : ""}`}
      </div>
    );
  }
  const notes = [
    r.role === "serving" ? "serves all I/O" : r.role !== "standby" && r.role,
    r.node === volume.next && "takes over if the primary fails",
    r.node === volume.handover && "is taking over",
    r.dirty > 0 && `${bytes(r.dirty)} behind`,
    r.why,
    r.lacks && `missing data: ${r.lacks}`,
    r.newer && `newer replicas: ${r.newer}`,
    r.replaces && `replaces the replica on ${r.replaces}`,
    !!r.repaired && `${plural(r.repaired, "block")} repaired`,
  ].filter(Boolean);
  return notes.length > 0 ? sentence(notes.join("; ")) : <None text="–" />;
}

function Replicas({ volume: v }: { volume: Volume }) {
  const members = v.members ?? [];
  const columns: Column<Replica>[] = [
    { header: "Node", cell: (r) => <a href={href("nodes", r.node)}>{r.node}</a> },
    {
      header: "State",
      cell: (r) => {
        const [state, tone] = replicaState(v, r.node);
        return <Badge state={state} tone={tone} />;
      },
    },
    { header: "Details", cell: (r) => <ReplicaDetail volume={v} replica={r} /> },
    {
      header: "Actions",
      kind: "actions",
      cell: (r) => (
        <ActionMenu
          small
          of={`the replica on ${r.node}`}
          entries={() => [actions.replaceReplica(v, r.node), members.length > 1 && actions.removeReplica(v, r.node)]}
        />
      ),
    },
  ];
  const add = (
    <ActionButton
      small
      action={actions.addReplica(v)}
      disabled={members.length >= 3 && "A volume has at most three replicas."}
    />
  );
  return (
    <Card title="Replicas" actions={add} flush>
      <Table label="Replicas" columns={columns} rows={members} rowKey={(r) => r.node} />
    </Card>
  );
}

/** userKinds holds the label of each kind of user, and the page that shows such a user. */
const userKinds: Record<string, { label: string; page: (use: VolumeUse) => string }> = {
  share: { label: "Share", page: (use) => href("shares", use.name) },
  filesystem: { label: "Filesystem", page: (use) => href("filesystems", use.name) },
  service: { label: "Service", page: (use) => href("services", use.name) },
  host: { label: "Host", page: () => "/hosts" },
  lun: { label: "LUN", page: (use) => href("targets", use.target ?? "") },
  session: { label: "Logged-in initiator", page: (use) => href("targets", use.target ?? "") },
  clone: { label: "Clone", page: (use) => href("volumes", use.name) },
};

function UsedBy({ volume }: { volume: Volume }) {
  const columns: Column<VolumeUse>[] = [
    { header: "Kind", cell: (use) => userKinds[use.kind]?.label ?? use.kind },
    { header: "Name", cell: (use) => <a href={userKinds[use.kind]?.page(use)}>{use.name}</a> },
    { header: "Access", cell: (use) => (use.read_only || use.kind === "clone" ? "read-only" : "read-write") },
  ];
  const shares = (volume.shares ?? []).map((name): VolumeUse => ({ kind: "share", name, read_only: volume.internal }));
  const attach = (
    <a class="button" href={`/hosts/new-disk?volume=${encodeURIComponent(volume.name)}`}>
      Attach to a host
    </a>
  );
  return (
    <Card title="Used by" flush>
      <Table
        label="Users of the volume"
        columns={columns}
        rows={[...shares, ...(volume.used_by ?? [])]}
        rowKey={(use) => `${use.kind} ${use.name} ${use.target}`}
        pageSize={10}
        empty={<Empty title="No host can use this volume yet" action={attach} />}
      />
    </Card>
  );
}

function Check({ label, scrub }: { label: string; scrub: Scrub | undefined }) {
  if (!scrub) return <None text="no result" />;
  if (scrub.state === "running") {
    return (
      <div class="progress">
        <Meter label={label} value={scrub.done} max={scrub.size} />
        {`${bytes(scrub.done)} of ${bytes(scrub.size)}`}
      </div>
    );
  }
  return (
    <>
      <Badge state={scrub.damaged > 0 ? "found damage" : scrub.state} tone={scrub.damaged > 0 ? "warn" : undefined} />{" "}
      <Time value={scrub.ended ?? scrub.began} /> {scrub.error}
    </>
  );
}

function Source({ clone: c }: { clone: Clone }) {
  const states = {
    copying: <Progress label="Copy of the source" of={c} />,
    independent: "independent",
    view: "read-only view",
  };
  return (
    <Detail note={c.why ? sentence(c.why) : states[c.state]}>
      {c.snapshot ? `${c.volume}@${c.snapshot}` : c.volume}
    </Detail>
  );
}

function LastBackup({ backup: b }: { backup: BackupRef | undefined }) {
  if (!b) return <None />;
  return (
    <Detail note={b.id}>
      <Time value={b.time} /> in <a href={href("backups", b.repository)}>{b.repository}</a>
    </Detail>
  );
}

function Backups({ volume: v }: { volume: Volume }) {
  if (!v.backups) {
    return (
      <Card title="Backups">
        <p>
          The cluster has no backup repository. <a href="/backups">Add one</a> to back up the volume.
        </p>
      </Card>
    );
  }
  const { last_good: good, last_verified: verified } = v.backups;
  const last = good && { ...good, volume: v.name };
  const buttons = (
    <>
      <ActionButton small action={actions.createBackup({ volume: v.name, repository: good?.repository })} />
      <ActionMenu
        small
        of={`the backups of ${v.name}`}
        entries={() => [
          actions.scheduleBackups({ volumes: [v.name], repository: good?.repository }),
          last && actions.verifyBackup(last),
          last && actions.restoreBackup(last),
          last && actions.restoreBackupInPlace(last),
        ]}
      />
    </>
  );
  return (
    <Card title="Backups" actions={buttons}>
      <Facts
        items={[
          ["Last good backup", <LastBackup key="good" backup={good} />],
          ["Last verified backup", <LastBackup key="verified" backup={verified} />],
        ]}
      />
    </Card>
  );
}

function Details({ volume: v }: { volume: Volume }) {
  const limits = [v.limits?.iops && `${count(v.limits.iops)} IOPS`, v.limits?.bytes && byteRate(v.limits.bytes)].filter(
    Boolean,
  );
  const damaged = v.checksums?.damaged;
  return (
    <Card title="Details">
      <Facts
        items={[
          ["Block size", bytes(v.block_size)],
          ["Write cache", v.write_through ? "write-through" : "write-back"],
          ["I/O limits", limits.join(", ") || <None />],
          [
            "Checksums",
            v.integrity ? damaged ? <Badge state={plural(damaged, "damaged block")} tone="bad" /> : "on" : "off",
          ],
          ["Last scrub", v.integrity && <Check label="Scrub" scrub={v.checksums?.scrub} />],
          ["Last verify", (v.replicas?.length ?? 0) > 1 && <Check label="Verification" scrub={v.compared} />],
          [
            "Disk space",
            !v.store && <Detail note={v.reserve_error}>{v.reserved ? "reserved" : "thin-provisioned"}</Detail>,
          ],
          ["Minimum in sync", v.min_in_sync],
          ["Encryption", v.encrypted ? "on" : "off"],
          ["Cloned from", v.clone && <Source clone={v.clone} />],
          ["Backing store", v.store],
          ["Page cache", v.page_cache],
          ["Tenant", v.tenant],
          ["Labels", <Tags key="labels" items={Object.entries(v.labels ?? {}).map((label) => label.join("="))} />],
          ["WWID", v.wwid],
          ["Epoch", v.epoch],
          ["UUID", <code key="uuid">{v.uuid}</code>],
        ]}
      />
    </Card>
  );
}

function Content({ volume: v }: { volume: Volume }) {
  const history = useHistory({ volume: v.name });
  const used = useCurrent(history)?.current.used;
  const unknown = v.health === "no-quorum" && <Unknown reason="The cluster has no quorum." />;
  return (
    <>
      <ObjectProblems kind="volume" name={v.name} />
      {v.rollback && <RollbackProgress rollback={v.rollback} />}
      <div class="stats six">
        <Stat
          label="Size"
          value={bytes(v.size)}
          note={
            v.want ? (
              `growing to ${bytes(v.want)}`
            ) : (
              <>
                <Measured value={used} format={bytes} /> used
              </>
            )
          }
        />
        <Stat
          label="Primary"
          value={unknown || v.primary || "none"}
          note={
            unknown
              ? `${v.primary} was the last primary`
              : v.next
                ? `${v.next} takes over next`
                : v.lv
                  ? "any node with access to the disks takes over"
                  : "no node can take over"
          }
        />
        <Stat
          label="Replicas in sync"
          value={unknown || `${v.isr?.length ?? 0} of ${(v.replicas?.length ?? 0) + (v.missing_replicas ?? 0)}`}
          note={v.health === "faulted" ? "but the volume is down" : v.isr?.join(", ")}
        />
        <RateStats history={history} />
      </div>
      <div class="split">
        <div class="stack">
          <Topology volume={v} />
          <Replicas volume={v} />
          {!v.lv && !v.internal && <Backups volume={v} />}
        </div>
        <Details volume={v} />
      </div>
      <UsedBy volume={v} />
      {!v.lv && <VolumeSnapshots volume={v} />}
      <Performance history={history} />
    </>
  );
}

/** VolumePage shows one volume. */
export function VolumePage({ name }: { name: string }) {
  const result = useLive<Volume>(href("v1", "volumes", name));
  const v = result.data;
  return (
    <Page
      title={v?.name ?? name}
      parent={{ href: "/volumes", label: "Volumes" }}
      status={v && <VolumeBadge volume={v} />}
      description={v?.internal && internalPurpose(v)}
      actions={
        v && (
          <>
            <ActionButton
              action={actions.handoverVolume(v)}
              disabled={!v.next && !v.lv && "No other replica is in sync."}
            />
            <ActionButton action={actions.resizeVolume(v)} />
            <ActionMenu of={`volume ${v.name}`} entries={() => volumeActions(v)} />
          </>
        )
      }
    >
      <Loaded result={result}>{(volume) => <Content volume={volume} />}</Loaded>
    </Page>
  );
}
