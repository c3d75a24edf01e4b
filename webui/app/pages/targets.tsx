// The targets with their LUNs and access control, and the CHAP accounts.

import * as act from "../actions";
import type { Account, List, LUN, Target } from "../api.gen";
import { ActionButton, ActionMenu } from "../components/action";
import { Command } from "../components/command";
import { Card, Empty, Facts, Notice, Page } from "../components/layout";
import { Loaded } from "../components/result";
import { Badge, None, Tags, Unknown } from "../components/status";
import { type Column, ListTable, Table } from "../components/table";
import { useGet, useLive, useSummary } from "../data/hooks";
import { hasRole, useSession } from "../data/session";
import { literal } from "../data/topic";
import { plural, sentence } from "../format";
import * as apiPath from "../paths.gen";
import { href, navigate } from "../router";
import { loginCommands } from "./hosts/login";
import { SessionTable } from "./hosts/sessions";
import { Detail, Links, LinkTo, menuColumn, ResultTable } from "./parts";

const tabs = [
  { href: "/targets", label: "Targets" },
  { href: "/targets/luns", label: "LUNs" },
  { href: "/targets/accounts", label: "CHAP accounts" },
];

function aclEntries(t: Target): string[] {
  return [...(t.acl.initiators ?? []), ...(t.acl.addresses ?? [])];
}

function Access({ target }: { target: Target }) {
  const entries = aclEntries(target);
  if (target.offline) return <Badge state="offline" />;
  if (target.acl.open) return <Badge state="all initiators" tone={target.incoming?.length ? "info" : "warn"} />;
  if (entries.length === 0 || target.acl.closed) return <Badge state="no initiator" tone="off" />;
  return <>{entries.length === 1 ? entries[0] : plural(entries.length, "ACL entry", "ACL entries")}</>;
}

function SessionCount({ target }: { target: Target }) {
  return useSummary().data?.stale ? <Unknown reason="The cluster has no quorum." /> : target.sessions;
}

const targetColumns: Column<Target>[] = [
  {
    header: "Target",
    sort: "iqn",
    cell: (t) => (
      <Detail note={t.alias}>
        <LinkTo page="targets" name={t.iqn} />
      </Detail>
    ),
  },
  {
    header: "Volumes",
    sort: "luns",
    cell: (t) => <Links page="volumes" names={[...new Set(t.luns?.map((l) => l.volume))]} />,
  },
  { header: "Sessions", sort: "sessions", kind: "numeric", optional: true, cell: (t) => <SessionCount target={t} /> },
  { header: "Allowed", optional: true, cell: (t) => <Access target={t} /> },
  {
    header: "CHAP",
    optional: true,
    cell: (t) => (t.incoming?.length ? t.outgoing ? "mutual" : "required" : <None text="off" />),
  },
  menuColumn(
    (t) => `target ${t.iqn}`,
    (t) => [
      act.createLUN({ target: t.iqn }),
      act.allowInitiator({ target: t.iqn }),
      act.bindAccount({ target: t.iqn }),
      act.deleteTarget(t),
    ],
  ),
];

function LUNTable({ target }: { target?: string }) {
  const columns: Column<LUN>[] = [
    { header: "Volume", sort: "volume", cell: (l) => <LinkTo page="volumes" name={l.volume} /> },
    { header: "LUN", sort: "lun", kind: "numeric", cell: (l) => l.lun },
    ...(target
      ? []
      : [
          {
            header: "Target",
            sort: "target",
            optional: true,
            cell: (l: LUN) => <LinkTo page="targets" name={l.target} />,
          },
        ]),
    { header: "Health", sort: "state", cell: (l) => <Badge state={l.state} /> },
    {
      header: "Access",
      optional: true,
      cell: (l) => (
        <span class="nowrap">{l.read_only ? "read-only" : l.shared ? "read-write, shared" : "read-write"}</span>
      ),
    },
    { header: "WWID", optional: true, cell: (l) => <code>{l.wwid}</code> },
    menuColumn(
      (l) => `LUN ${l.lun} of ${l.target}`,
      (l) => [act.deleteLUN(l)],
    ),
  ];
  return (
    <ListTable
      label="LUNs"
      path={apiPath.luns}
      where={target && `target=${literal(target)}`}
      fields="target,lun,volume,state,read_only,shared,wwid"
      sort={target ? "lun" : "target,lun"}
      columns={columns}
      rowKey={(l) => `${l.target}/${l.lun}`}
      empty={
        <Empty icon="volume" title="There are no LUNs yet" action={<ActionButton action={act.createLUN({ target })} />}>
          A LUN presents a volume to the initiators of a target.
        </Empty>
      }
    />
  );
}

const accountColumns: Column<Account>[] = [
  { header: "Account", sort: "name", cell: (a) => a.name },
  {
    header: "Bound to",
    cell: (a) => (
      <Tags items={a.bindings?.map((b) => (b.direction === "outgoing" ? `${b.target} (outgoing)` : b.target))} />
    ),
  },
  menuColumn(
    (a) => `account ${a.name}`,
    (a) => [
      act.bindAccount({ account: a.name }),
      ...(a.bindings ?? [])
        .filter((b) => b.target === "discovery")
        .map((b) => ({
          ...act.unbindAccount(a.name, b.target, b.direction === "outgoing"),
          label: `Unbind from discovery (${b.direction})`,
        })),
      act.deleteAccount(a),
    ],
  ),
];

function Accounts() {
  const allowed = hasRole(useSession(), "operator");
  const accounts = useGet<List<Account>>(allowed ? apiPath.accounts : undefined, 10);
  if (!allowed) return <Empty icon="user" title="Only operators and admins can list the accounts" />;
  return (
    <ResultTable
      label="CHAP accounts"
      result={accounts}
      columns={accountColumns}
      rowKey={(a) => a.name}
      searchText={(a) => a.name}
      empty={
        <Empty
          icon="user"
          title="There are no CHAP accounts yet"
          action={<ActionButton action={act.createAccount()} />}
        >
          Any host can claim any initiator name. With a CHAP account, an initiator must also know a secret.
        </Empty>
      }
    />
  );
}

function ACLCard({ target: t }: { target: Target }) {
  const columns: Column<string>[] = [
    {
      header: "Initiator or network",
      cell: (entry) => (
        <Detail note={t.acl.accounts?.[entry] && `Only with account ${t.acl.accounts[entry]}`}>{entry}</Detail>
      ),
    },
    menuColumn(
      (entry) => `ACL entry ${entry}`,
      (entry) => [act.disallowInitiator(t.iqn, entry)],
    ),
  ];
  return (
    <Card
      flush
      title="Allowed initiators"
      actions={<ActionButton small icon="plus" action={act.allowInitiator({ target: t.iqn })} />}
    >
      {(t.access || t.acl.open) && (
        <Notice tone={t.acl.open || t.acl.closed ? "warn" : "info"}>
          {sentence(t.access ?? "the target is open to all initiators")}
        </Notice>
      )}
      <Table
        label="Allowed initiators"
        rows={aclEntries(t)}
        columns={columns}
        rowKey={String}
        pageSize={10}
        empty={
          t.acl.open ? null : (
            <Empty title="No initiator can log in">Allow the initiator name or the network of each host.</Empty>
          )
        }
      />
    </Card>
  );
}

function CHAPCard({ target: t }: { target: Target }) {
  const rows = [
    ...(t.incoming ?? []).map((name) => ({ name, outgoing: false })),
    ...(t.outgoing ? [{ name: t.outgoing, outgoing: true }] : []),
  ];
  return (
    <Card flush title="CHAP" actions={<ActionButton small icon="plus" action={act.bindAccount({ target: t.iqn })} />}>
      <Table<(typeof rows)[number]>
        label="Accounts of the target"
        rows={rows}
        rowKey={(a) => `${a.outgoing} ${a.name}`}
        pageSize={10}
        columns={[
          { header: "Account", cell: (a) => <Detail note="">{a.name}</Detail> },
          { header: "Direction", cell: (a) => (a.outgoing ? "outgoing" : "incoming") },
          menuColumn(
            (a) => `account ${a.name}`,
            (a) => [act.unbindAccount(a.name, t.iqn, a.outgoing)],
          ),
        ]}
        empty={
          <Empty title="CHAP is off">
            To require a secret, <a href="/targets/accounts">create an account</a> and bind it here.
          </Empty>
        }
      />
    </Card>
  );
}

function TargetPage({ iqn }: { iqn: string }) {
  const result = useLive<Target>(`/v1${href("targets", iqn)}`);
  const t = result.data;
  const actions = t && (
    <>
      <ActionButton primary icon="plus" action={act.createLUN({ target: t.iqn })} />
      <ActionMenu
        of={`target ${t.iqn}`}
        entries={() => [
          act.setTargetAddress(t),
          act.openTarget(t.iqn, !t.acl.open),
          { action: act.deleteTarget(t), onDone: () => navigate("/targets") },
        ]}
      />
    </>
  );
  return (
    <Page
      title={iqn}
      parent={tabs[0]}
      description={t?.alias}
      status={t?.offline && <Badge state="offline" />}
      actions={actions}
    >
      <Loaded result={result}>
        {(t) => {
          const portals = (t.portals ?? []).map((p) => p.split(",")[0]);
          return (
            <>
              <Card flush title="LUNs">
                <LUNTable target={t.iqn} />
              </Card>
              <div class="grid">
                <ACLCard target={t} />
                <CHAPCard target={t} />
              </div>
              <Card flush title="Sessions">
                <SessionTable target={t.iqn} />
              </Card>
              <Card title="Connect a host">
                <Facts
                  items={[
                    ["Floating address", t.addresses && <Tags items={t.addresses} />],
                    ["Portals", <Tags key="" items={portals} />],
                    ["Parameters", t.params && <Tags items={Object.entries(t.params).map((p) => p.join("="))} />],
                  ]}
                />
                {portals.length > 0 && (
                  <Command
                    label={`Log in from Linux${t.incoming?.length ? ", with your values for the words in capitals" : ""}`}
                    text={loginCommands(t, portals[0])}
                  />
                )}
              </Card>
            </>
          );
        }}
      </Loaded>
    </Page>
  );
}

/** TargetsPage lists the targets, the LUNs or the accounts, or shows one target. */
export function TargetsPage({ path: [first = ""] }: { path: string[] }) {
  if (!["", "luns", "accounts"].includes(first)) return <TargetPage key={first} iqn={first} />;
  const create = first === "luns" ? act.createLUN() : first === "accounts" ? act.createAccount() : act.createTarget();
  return (
    <Page
      title="Targets"
      description="iSCSI targets present volumes as LUNs to the initiators that you allow."
      tabs={tabs}
      actions={<ActionButton primary icon="plus" action={create} />}
    >
      <Card flush>
        {first === "luns" && <LUNTable />}
        {first === "accounts" && <Accounts />}
        {first === "" && (
          <ListTable
            label="Targets"
            path={apiPath.targets}
            fields="iqn,tid,alias,luns,sessions,acl,incoming,outgoing,offline"
            sort="iqn"
            pageSize={25}
            columns={targetColumns}
            rowKey={(t) => t.iqn}
            empty={
              <Empty icon="target" title="There are no targets yet" action={<ActionButton action={create} />}>
                Create a target to share several LUNs among hosts. For one host and one disk,{" "}
                <a href="/hosts/new-disk">the wizard</a> sets up everything.
              </Empty>
            }
          />
        )}
      </Card>
    </Page>
  );
}
