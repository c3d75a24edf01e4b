// The hosts that use the storage, with their paths, their sessions and the refused logins.

import { useMemo } from "preact/hooks";
import * as act from "../actions";
import type { Disk, Host, Node, RefusedLogin, Session, Target, Volume } from "../api.gen";
import { ActionMenu, type MenuEntry } from "../components/action";
import { Icon } from "../components/icon";
import { Card, Empty, Facts, Notice, Page } from "../components/layout";
import { Loaded } from "../components/result";
import { Badge, None, Tags, Time, Unknown } from "../components/status";
import { type Column, Table } from "../components/table";
import { useList, useSummary } from "../data/hooks";
import { type Result, withQuery } from "../data/topic";
import { plural } from "../format";
import * as apiPath from "../paths.gen";
import { href } from "../router";
import { type Connection, type HostRecord, type HostState, hostRecords, missingPaths, stateOf } from "./hosts/model";
import { Paths } from "./hosts/paths";
import { RefusedTable, SessionTable } from "./hosts/sessions";
import { DiskWizard } from "./hosts/wizard";
import { combine, Detail, Links, LinkTo, menuColumn } from "./parts";
import { CredentialBadge } from "./settings/credentials";

type Row = HostRecord & HostState;

function useHosts(): Result<Row[]> {
  const stale = !!useSummary().data?.stale;
  const lists = combine(
    useList<Host>(apiPath.hosts),
    useList<Disk>(apiPath.disks),
    useList<Session>(apiPath.sessions, { fields: "node,target,initiator,address" }),
    useList<Volume>(apiPath.volumes, { fields: "name,replicas,lv,luns" }),
    useList<Target>(apiPath.targets, { fields: "iqn,acl" }),
    useList<Node>(apiPath.nodes, { fields: "name,roles" }),
  );
  const data = useMemo(() => {
    if (!lists.data) return undefined;
    const [tokens, disks, sessions, volumes, targets, nodes] = lists.data;
    return hostRecords(tokens.items, disks.items, sessions.items, volumes.items, targets.items, nodes.items)
      .map((h) => ({ ...h, ...stateOf(h.connections, stale) }))
      .sort((a, b) => (a.name < b.name ? -1 : 1));
  }, [stale, ...(lists.data ?? [0, 0, 0, 0, 0, 0])]);
  return { ...lists, data };
}

function NewDiskLink({ host, primary = true }: { host?: HostRecord; primary?: boolean }) {
  return (
    <a class={primary ? "button primary" : "button"} href={newDiskURL(host)}>
      <Icon name="plus" />
      Disk for {host ? "this" : "a"} host
    </a>
  );
}

function newDiskURL(host?: HostRecord): string {
  return withQuery(
    "/hosts/new-disk",
    host?.name === host?.initiator ? { initiator: host?.name } : { host: host?.name },
  );
}

function tokenActions({ token }: HostRecord): MenuEntry[] {
  if (!token || token.tenant) return [];
  return [act.setHostVolumes(token), act.replaceHostToken(token), act.removeHost(token)];
}

function volumesOf(host: HostRecord): string[] {
  return host.connections.flatMap((c) => c.volumes);
}

/** notAttached names the volumes that the host's token allows, but that the host does not use yet. */
function notAttached(host: HostRecord): string | false {
  const used = new Set(volumesOf(host));
  const names = (host.token?.volumes ?? []).filter((name) => !used.has(name));
  return names.length > 0 && `May attach ${names.length > 3 ? plural(names.length, "volume") : names.join(", ")}`;
}

function pathCount(host: Row) {
  if (host.tone === "unknown") return <Unknown reason="The cluster has no quorum." />;
  if (host.connections.length === 0) return <None text="–" />;
  const sum = (count: (c: Connection) => number) => host.connections.reduce((n, c) => n + count(c), 0);
  const have = sum((c) => c.connected.length);
  return (
    <Detail note={host.missing.length > 0 && `No session on ${host.missing.join(", ")}`}>
      {have} of {have + sum((c) => missingPaths(c).length)}
    </Detail>
  );
}

const hostColumns: Column<Row>[] = [
  {
    header: "Host",
    sort: "name",
    cell: (h) => (
      <Detail note={h.addresses.slice(0, 3).join(", ")}>
        <a href={href("hosts", "host", h.name)}>{h.name}</a>
      </Detail>
    ),
  },
  { header: "State", sort: "rank", cell: (h) => <Badge state={h.label} tone={h.tone} /> },
  { header: "Paths", optional: true, cell: pathCount },
  {
    header: "Volumes",
    optional: true,
    cell: (h) => (
      <Detail note={notAttached(h)}>
        <Links page="volumes" names={volumesOf(h)} />
      </Detail>
    ),
  },
  {
    header: "Token",
    optional: true,
    cell: (h) => (h.token?.credential ? <CredentialBadge credential={h.token.credential} /> : <None />),
  },
  menuColumn(
    (h) => `host ${h.name}`,
    (h) => [{ label: "Give it a disk", href: newDiskURL(h) }, ...tokenActions(h)],
  ),
];

function HostList() {
  return (
    <Loaded result={useHosts()}>
      {(hosts) => (
        <Table
          label="Hosts"
          rows={hosts}
          columns={hostColumns}
          sort="rank"
          rowKey={(h) => h.name}
          searchText={(h) => [h.name, h.initiator, h.label, ...h.addresses, ...volumesOf(h)].join(" ")}
          empty={
            <Empty icon="host" title="No host uses the storage yet" action={<NewDiskLink primary={false} />}>
              The wizard creates a volume, allows one host to use it, and shows the commands to run there.
            </Empty>
          }
        />
      )}
    </Loaded>
  );
}

function HostDetails({ host: h }: { host: Row }) {
  const { token } = h;
  const columns: Column<Connection>[] = [
    {
      header: "Volumes",
      cell: (c) => (
        <Detail note={[c.disk?.shared && "shared", c.disk?.read_only && "read-only"].filter(Boolean).join(", ")}>
          <Links page="volumes" names={c.volumes} />
        </Detail>
      ),
    },
    { header: "Paths", cell: (c) => <Paths {...c} stale={h.tone === "unknown"} /> },
    { header: "Target", optional: true, cell: (c) => <LinkTo page="targets" name={c.target} /> },
    menuColumn(
      (c) => `the disks of ${c.target}`,
      (c) => [{ label: "Open the target", href: href("targets", c.target) }, c.disk && act.detachDisk(c.disk)],
    ),
  ];
  return (
    <>
      {h.missing.length > 0 && (
        <Notice tone="warn" title={`The host has no session on ${h.missing.join(", ")}`}>
          <p>
            It cannot follow a volume that fails over there. Check that the <a href="/nodes">nodes</a> are online.{" "}
            {h.connections.some((c) => c.disk) ? (
              <>
                Then run <code>clusteradm disk check</code> on the host, or run a new setup script if it has no
                clusteradm.
              </>
            ) : (
              "Then log in to each portal of the target, and enable multipath on the host."
            )}
          </p>
        </Notice>
      )}
      <Card title="Identity">
        <Facts
          items={[
            ["Initiator", h.initiator],
            ["Addresses", h.addresses.join(", ")],
            ["Token", token?.credential ? <CredentialBadge credential={token.credential} /> : <None />],
            ["Token expires", token?.credential?.expires && <Time value={token.credential.expires} />],
            ["Tenant", token?.tenant],
            [
              "May attach",
              token && !token.tenant && (token.restricted ? <Tags items={token.volumes} /> : "any free volume"),
            ],
          ]}
        />
      </Card>
      <Card flush title="Disks">
        <Table
          label="Disks"
          rows={h.connections}
          columns={columns}
          rowKey={(c) => c.target}
          empty={<Empty icon="volume" title="The host has not attached a disk" />}
        />
      </Card>
      {h.initiator && (
        <Card flush title="Sessions">
          <SessionTable initiator={h.initiator} />
        </Card>
      )}
    </>
  );
}

function HostPage({ name }: { name: string }) {
  const hosts = useHosts();
  const h = hosts.data?.find((other) => other.name === name);
  const actions = h && (
    <>
      <NewDiskLink host={h} />
      {tokenActions(h).length > 0 && <ActionMenu of={`host ${name}`} entries={() => tokenActions(h)} />}
    </>
  );
  return (
    <Page
      title={name}
      parent={{ href: "/hosts", label: "Hosts" }}
      status={h && <Badge state={h.label} tone={h.tone} />}
      actions={actions}
    >
      <Loaded result={hosts}>
        {() => (h ? <HostDetails host={h} /> : <Empty icon="host" title="This host has no token, disk or session" />)}
      </Loaded>
    </Page>
  );
}

function HostTabs({ tab }: { tab: string | undefined }) {
  const refused = useList<RefusedLogin>(apiPath.refusedLogins);
  const total = refused.data?.total;
  const tabs = [
    { href: "/hosts", label: "Hosts" },
    { href: "/hosts/sessions", label: "Sessions" },
    { href: "/hosts/refused", label: total ? `Refused logins (${total})` : "Refused logins" },
  ];
  const list =
    tab === "sessions" ? <SessionTable /> : tab === "refused" ? <RefusedTable result={refused} /> : <HostList />;
  return (
    <Page
      title="Hosts"
      description="The machines that use the storage. Each needs a path to every node that has a replica."
      tabs={tabs}
      actions={<NewDiskLink />}
    >
      <Card flush>{list}</Card>
      {!tab && !!total && (
        <Card flush title="Refused logins">
          <RefusedTable result={refused} pageSize={5} />
        </Card>
      )}
    </Page>
  );
}

/** HostsPage lists the hosts, the sessions or the refused logins, or shows one host or the wizard. */
export function HostsPage({ path: [first, name] }: { path: string[] }) {
  if (first === "new-disk") return <DiskWizard />;
  return first === "host" && name ? <HostPage key={name} name={name} /> : <HostTabs tab={first} />;
}
