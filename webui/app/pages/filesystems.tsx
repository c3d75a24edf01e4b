// The shared GFS2 filesystems and the lockspaces.

import * as act from "../actions";
import type { Filesystem, FilesystemHost, JournalReplay, Lockspace, ManagedFilesystem } from "../api.gen";
import { ActionButton, ActionMenu } from "../components/action";
import { Card, Empty, Facts, Notice, Page } from "../components/layout";
import type { Done } from "../components/opened";
import { Loaded, NextAction, NextStep } from "../components/result";
import { Badge, None, Time, type Tone } from "../components/status";
import { type Column, Table } from "../components/table";
import { useList, useLive, useSummary } from "../data/hooks";
import { bytes, sentence } from "../format";
import * as apiPath from "../paths.gen";
import { href, navigate } from "../router";
import { Detail, Links, LinkTo, menuColumn, ResultTable } from "./parts";

const tones: Record<string, Tone> = { ready: "ok", mounted: "ok", "no-volume": "bad", down: "bad", unmounted: "off" };

function hostTone(h: FilesystemHost): Tone {
  return h.error ? "bad" : (tones[h.state] ?? "busy");
}

/** State shows a filesystem as blocked while its lockspace grants no locks. */
function State({ fs, mounted }: { fs: ManagedFilesystem; mounted?: Filesystem }) {
  if (useSummary().data?.stale) return <Badge state="unknown" />;
  return mounted?.waits?.length ? (
    <Badge state="blocked" tone="bad" />
  ) : (
    <Badge state={fs.state} tone={tones[fs.state] ?? "busy"} />
  );
}

function Blocked({ mounted }: { mounted: Filesystem[] }) {
  const nodes = useSummary().data?.nodes.by_state;
  return mounted
    .filter((fs) => fs.waits?.length)
    .map((fs) => (
      <Notice key={fs.table} tone="bad" title={`I/O on ${fs.table} is blocked`}>
        <p>The filesystem is waiting for {fs.waits?.join("; ")}.</p>
        {(nodes?.lost || nodes?.fenced) && <a href="/fencing">Open Fencing</a>}
      </Notice>
    ));
}

function ReplayBadge({ replay }: { replay: JournalReplay }) {
  return <Badge state={replay.done ? "done" : "failed"} label={replay.done ? "replayed" : "failed: run fsck-gfs"} />;
}

const otherColumns: Column<Filesystem>[] = [
  { header: "Lock table", cell: (fs) => fs.table },
  { header: "State", cell: (fs) => <Badge state={fs.state} /> },
  { header: "Mounted on", cell: (fs) => <Links page="nodes" names={fs.hosts} /> },
  {
    header: "Last journal replay",
    optional: true,
    cell: ({ replays: [last] = [] }) =>
      last ? (
        <>
          <ReplayBadge replay={last} /> on {last.node}, <Time value={last.at} />
        </>
      ) : (
        <None />
      ),
  },
];

const lockspaceColumns: Column<Lockspace>[] = [
  { header: "Lockspace", sort: "name", cell: (l) => l.name },
  {
    header: "State",
    cell: (l) => (
      <Detail
        note={
          l.waits && (
            <>
              <p>Waiting for {l.waits.join("; ")}</p>
              <NextStep text={l.next} />
            </>
          )
        }
      >
        <Badge state={l.state} />
      </Detail>
    ),
  },
  { header: "Members", cell: (l) => <Links page="nodes" names={l.members?.map((m) => m.node)} /> },
  { header: "Last change", optional: true, cell: (l) => l.why },
];

function FilesystemDetails({ fs, mounted }: { fs: ManagedFilesystem; mounted?: Filesystem }) {
  const hostColumns: Column<FilesystemHost>[] = [
    { header: "Node", cell: (h) => <LinkTo page="nodes" name={h.node} /> },
    {
      header: "State",
      cell: (h) => (
        <Detail note={sentence(h.error?.message ?? h.why ?? "")}>
          <Badge state={h.state} tone={hostTone(h)} />
        </Detail>
      ),
    },
    menuColumn(
      (h) => `the mount on ${h.node}`,
      (h) => [act.unmountFilesystem(fs, h.node)],
    ),
  ];
  const failing = fs.hosts?.find((h) => h.error);
  return (
    <>
      <Blocked mounted={mounted ? [mounted] : []} />
      {fs.why && <Notice tone="busy">{sentence(fs.why)}</Notice>}
      {failing?.error && (
        <Notice tone="bad" title={`A step has failed on ${failing.node}, which keeps retrying`}>
          <p>{sentence(failing.error.message)}</p>
          <NextAction error={failing.error} />
        </Notice>
      )}
      <div class="grid">
        <Card flush title="Nodes" actions={<ActionButton small icon="plus" action={act.mountFilesystem(fs)} />}>
          <Table
            label="Nodes"
            rows={fs.hosts ?? []}
            columns={hostColumns}
            rowKey={(h) => h.node}
            empty={<Empty title="No node mounts the filesystem" />}
          />
        </Card>
        <Card title="Details">
          <Facts
            items={[
              ["Mount point", fs.mount],
              ["Size", bytes(fs.size || fs.volume_size)],
              ["Volume", fs.logical_volume ?? <LinkTo key="" page="volumes" name={fs.volume} />],
              ["Replicas", fs.logical_volume ? "those of its disks" : fs.replicas],
              ["Journals", fs.journals],
              ["Options", fs.options],
              ["Lock table", fs.table],
              ["Device", fs.device],
            ]}
          />
        </Card>
      </div>
      <Card flush title="Journal replays">
        <Table
          label="Journal replays"
          rows={mounted?.replays ?? []}
          rowKey={(r) => `${r.at} ${r.journal}`}
          columns={[
            { header: "Time", cell: (r) => <Time value={r.at} /> },
            { header: "Journal", cell: (r) => r.journal },
            { header: "Node", cell: (r) => r.node },
            { header: "Result", cell: (r) => <ReplayBadge replay={r} /> },
          ]}
          empty={<Empty title="No replay is recorded">After a node fails, another node replays its journal.</Empty>}
        />
      </Card>
    </>
  );
}

function FilesystemPage({ name, mounted }: { name: string; mounted: Filesystem[] }) {
  const result = useLive<ManagedFilesystem>(`/v1${href("managed-filesystems", name)}`);
  const fs = result.data;
  const own = mounted.find((m) => m.table === fs?.table);
  const actions = fs && (
    <>
      <ActionButton action={act.growFilesystem(fs)} />
      <ActionMenu
        of={`filesystem ${name}`}
        entries={() => [
          act.mountFilesystem(fs),
          { action: act.removeFilesystem(fs), onDone: () => navigate("/filesystems") },
        ]}
      />
    </>
  );
  return (
    <Page
      title={name}
      parent={{ href: "/filesystems", label: "Filesystems" }}
      status={fs && <State fs={fs} mounted={own} />}
      actions={actions}
    >
      <Loaded result={result}>{(data) => <FilesystemDetails fs={data} mounted={own} />}</Loaded>
    </Page>
  );
}

function FilesystemList({ mounted }: { mounted: Filesystem[] }) {
  const managed = useList<ManagedFilesystem>(apiPath.managedFilesystems);
  const lockspaces = useList<Lockspace>(apiPath.lockspaces);
  const others = managed.data ? mounted.filter((m) => !managed.data?.items.some((fs) => fs.table === m.table)) : [];
  const open: Done = (_, values) => navigate(href("filesystems", values.name.trim()));
  const columns: Column<ManagedFilesystem>[] = [
    {
      header: "Filesystem",
      sort: "name",
      cell: (fs) => (
        <Detail note={fs.mount}>
          <LinkTo page="filesystems" name={fs.name} />
        </Detail>
      ),
    },
    {
      header: "State",
      sort: "state",
      cell: (fs) => <State fs={fs} mounted={mounted.find((m) => m.table === fs.table)} />,
    },
    { header: "Size", sort: "volume_size", kind: "numeric", cell: (fs) => bytes(fs.size || fs.volume_size) },
    {
      header: "Nodes",
      optional: true,
      cell: (fs) => (
        <span class="tags">
          {fs.hosts?.map((h) => (
            <Badge
              key={h.node}
              state={h.state}
              tone={hostTone(h)}
              label={`${h.node} ${h.error ? "failing" : h.state}`}
            />
          ))}
        </span>
      ),
    },
    menuColumn(
      (fs) => `filesystem ${fs.name}`,
      (fs) => [act.growFilesystem(fs), act.mountFilesystem(fs), act.removeFilesystem(fs)],
    ),
  ];
  return (
    <Page
      title="Filesystems"
      description="GFS2 filesystems that several nodes read and write at the same time."
      actions={
        <>
          <ActionButton action={act.adoptFilesystem()} onDone={open} />
          <ActionButton primary icon="plus" action={act.createFilesystem()} onDone={open} />
        </>
      }
    >
      <Blocked mounted={mounted} />
      <Card flush>
        <ResultTable
          label="Filesystems"
          result={managed}
          columns={columns}
          rowKey={(fs) => fs.name}
          empty={
            <Empty
              icon="filesystem"
              title="The cluster manages no filesystem yet"
              action={<ActionButton action={act.createFilesystem()} onDone={open} />}
            >
              Choose a name, a size and a directory. The cluster formats the filesystem and keeps it mounted on every
              node.
            </Empty>
          }
        />
      </Card>
      {others.length > 0 && (
        <Card flush title="Mounted by hand">
          <Table
            label="Filesystems that were mounted by hand"
            rows={others}
            columns={otherColumns}
            rowKey={(fs) => fs.table}
          />
        </Card>
      )}
      {!!lockspaces.data?.total && (
        <Card flush title="Lockspaces">
          <ResultTable label="Lockspaces" result={lockspaces} columns={lockspaceColumns} rowKey={(l) => l.name} />
        </Card>
      )}
    </Page>
  );
}

/** FilesystemsPage lists the filesystems or shows one managed filesystem. */
export function FilesystemsPage({ path: [name] }: { path: string[] }) {
  const mounted = useList<Filesystem>(apiPath.filesystems).data?.items ?? [];
  return name ? <FilesystemPage key={name} name={name} mounted={mounted} /> : <FilesystemList mounted={mounted} />;
}
