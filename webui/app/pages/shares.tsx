// The NFS and SMB shares, and their users and groups.

import * as act from "../actions";
import type { Share, ShareExport, ShareGroup, ShareUser } from "../api.gen";
import { ActionButton, ActionMenu } from "../components/action";
import { Card, Empty, Facts, Notice, Page } from "../components/layout";
import type { Done } from "../components/opened";
import { Loaded } from "../components/result";
import { Badge, None, type Tone, Unknown } from "../components/status";
import { type Column, Table } from "../components/table";
import { useList, useLive, useSummary } from "../data/hooks";
import { bytes, sentence } from "../format";
import * as apiPath from "../paths.gen";
import { href, navigate } from "../router";
import { Detail, LinkTo, menuColumn, ResultTable } from "./parts";
import { ObjectProblems } from "./problems";

const tones: Record<string, Tone> = {
  online: "ok",
  starting: "busy",
  updating: "busy",
  degraded: "warn",
  unhealthy: "warn",
  offline: "bad",
  unknown: "warn",
};

function State({ share }: { share: Share }) {
  return useSummary().data?.stale ? <Badge state="unknown" /> : <Badge state={share.state} tone={tones[share.state]} />;
}

const nfsPath = (s: Share) => (s.nfs?.length ? `${s.address}:/${s.name}` : "");
const smbPath = (s: Share) => (s.smb ? `\\\\${s.address}\\${s.name}` : "");
const quotaText = (quota: number) => (quota ? bytes(quota) : "No limit");
const accessText = (access: string) => (access === "rw" ? "read and write" : "read");

const unmeasured = <Unknown reason="The file server of the share is not running, or has not reported yet." />;

const shareColumns: Column<Share>[] = [
  {
    header: "Share",
    sort: "name",
    cell: (s) => (
      <Detail note={s.comment}>
        <LinkTo page="shares" name={s.name} />
      </Detail>
    ),
  },
  { header: "State", sort: "state", cell: (s) => <State share={s} /> },
  { header: "NFS", optional: true, cell: (s) => nfsPath(s) || <None /> },
  { header: "SMB", optional: true, cell: (s) => smbPath(s) || <None /> },
  { header: "Used", kind: "numeric", optional: true, cell: (s) => (s.usage ? bytes(s.usage.used) : unmeasured) },
  { header: "Free", kind: "numeric", cell: (s) => (s.usage ? bytes(s.usage.free) : unmeasured) },
  {
    header: "Clients",
    kind: "numeric",
    optional: true,
    cell: (s) => (s.usage ? (s.clients?.length ?? 0) : unmeasured),
  },
  menuColumn(
    (s) => `share ${s.name}`,
    (s) => [act.editShare(s), act.adoptShare(s), act.removeShare(s)],
  ),
];

const userColumns: Column<ShareUser>[] = [
  { header: "User", sort: "name", cell: (u) => <Detail note={u.smb ? "" : "No SMB password"}>{u.name}</Detail> },
  { header: "ID", sort: "uid", optional: true, cell: (u) => u.uid },
  { header: "Groups", optional: true, cell: (u) => u.groups?.join(", ") || <None /> },
  { header: "Used", sort: "used", kind: "numeric", cell: (u) => bytes(u.used) },
  { header: "Quota", kind: "numeric", cell: (u) => quotaText(u.quota) },
  menuColumn(
    (u) => `user ${u.name}`,
    (u) => [act.editShareUser(u), act.removeShareUser(u)],
  ),
];

const groupColumns: Column<ShareGroup>[] = [
  { header: "Group", sort: "name", cell: (g) => g.name },
  { header: "ID", sort: "gid", optional: true, cell: (g) => g.gid },
  { header: "Members", cell: (g) => g.members?.join(", ") || <None /> },
  menuColumn(
    (g) => `group ${g.name}`,
    (g) => [act.removeShareGroup(g)],
  ),
];

function networkText(e: ShareExport): string {
  const options = [e.no_root_squash && "as root", e.all_squash && `as ${e.all_squash}`, e.insecure && "from any port"];
  return `${e.network} (${[accessText(e.access), ...options].filter(Boolean).join(", ")})`;
}

function ShareDetails({ share: s }: { share: Share }) {
  const networks = s.nfs?.map(networkText);
  return (
    <>
      <ObjectProblems kind="share" name={s.name} />
      {s.why && <Notice tone={tones[s.state]}>{sentence(s.why)}</Notice>}
      {s.pending && <Notice tone="busy">{sentence(s.pending)}</Notice>}
      {s.notices?.map((text) => (
        <Notice key={text} tone="warn">
          {sentence(text)}
        </Notice>
      ))}
      <div class="grid">
        <Card title="Access">
          <Facts
            items={[
              ["NFS path", nfsPath(s) || "Off"],
              ["NFS networks", networks?.join(", ")],
              ["NFS groups", s.client_groups ? "Those of the clients" : undefined],
              ["SMB path", smbPath(s) || "Off"],
              ["SMB networks", s.smb_networks?.join(", ")],
              ["SMB encryption", s.smb_encrypt ? "Required" : undefined],
              ["SMB administrators", s.admins?.join(", ")],
              ["SMB guests", s.guest ? `May ${accessText(s.guest)}` : "No access"],
              ["Allowed", s.allow?.map((g) => `${g.name} (${accessText(g.access)})`).join(", ") || "Every user"],
              ["Comment", s.comment],
            ]}
          />
        </Card>
        <Card title="Storage">
          <Facts
            items={[
              ["Used", s.usage && bytes(s.usage.used)],
              ["Free", s.usage && bytes(s.usage.free)],
              ["Quota", quotaText(s.quota)],
              ["Previous versions", s.usage && String(s.versions?.length ?? 0)],
              ["Service", <LinkTo key="" page="services" name={s.service} />],
              ["Volume", <LinkTo key="" page="volumes" name={s.volume} />],
              ["Node", s.node && <LinkTo key="" page="nodes" name={s.node} />],
            ]}
          />
        </Card>
      </div>
      <Card flush title="Clients">
        <Table
          label="Clients"
          rows={s.clients ?? []}
          rowKey={(c) => `${c.protocol} ${c.address} ${c.user}`}
          columns={[
            { header: "Address", cell: (c) => c.address },
            { header: "Protocol", cell: (c) => c.protocol.toUpperCase() },
            { header: "User", cell: (c) => c.user || <None /> },
          ]}
          empty={<Empty title={s.state === "unknown" ? "The clients are not known" : "No client is connected"} />}
        />
      </Card>
    </>
  );
}

function SharePage({ name }: { name: string }) {
  const result = useLive<Share>(`/v1${href("shares", name)}`);
  const share = result.data;
  const actions = share && (
    <>
      <ActionButton action={act.editShare(share)} />
      <ActionMenu
        of={`share ${name}`}
        entries={() => [act.adoptShare(share), { action: act.removeShare(share), onDone: () => navigate("/shares") }]}
      />
    </>
  );
  return (
    <Page
      title={name}
      parent={{ href: "/shares", label: "Shares" }}
      status={share && <State share={share} />}
      actions={actions}
    >
      <Loaded result={result}>{(data) => <ShareDetails share={data} />}</Loaded>
    </Page>
  );
}

function ShareList() {
  const shares = useList<Share>(apiPath.shares);
  const users = useList<ShareUser>(apiPath.shareUsers);
  const groups = useList<ShareGroup>(apiPath.shareGroups);
  const open: Done = (_, values) => navigate(href("shares", values.name.trim()));
  return (
    <Page
      title="Shares"
      description="Directories that clients use over NFS and SMB, and that survive the loss of a node."
      actions={<ActionButton primary icon="plus" action={act.createShare()} onDone={open} />}
    >
      <Card flush>
        <ResultTable
          label="Shares"
          result={shares}
          columns={shareColumns}
          rowKey={(s) => s.name}
          empty={
            <Empty icon="share" title="There is no share yet">
              Choose a name, a size and an address. The cluster creates the volume, the filesystem and the service.
            </Empty>
          }
        />
      </Card>
      <Card flush title="Users" actions={<ActionButton small icon="plus" action={act.createShareUser()} />}>
        <ResultTable
          label="Users"
          result={users}
          columns={userColumns}
          rowKey={(u) => u.name}
          empty={<Empty title="There is no user yet">SMB clients need a user, unless a share allows guests.</Empty>}
        />
      </Card>
      <Card flush title="Groups" actions={<ActionButton small icon="plus" action={act.createShareGroup()} />}>
        <ResultTable
          label="Groups"
          result={groups}
          columns={groupColumns}
          rowKey={(g) => g.name}
          empty={<Empty title="There is no group yet" />}
        />
      </Card>
    </Page>
  );
}

/** SharesPage lists the shares with their users and groups, or shows one share. */
export function SharesPage({ path: [name] }: { path: string[] }) {
  return name ? <SharePage key={name} name={name} /> : <ShareList />;
}
