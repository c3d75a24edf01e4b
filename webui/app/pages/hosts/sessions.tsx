// The tables of iSCSI sessions and of refused logins.

import * as act from "../../actions";
import type { RefusedLogin, Session, Target } from "../../api.gen";
import { Empty } from "../../components/layout";
import { None, Time } from "../../components/status";
import { type Column, ListTable } from "../../components/table";
import { useList, useSummary } from "../../data/hooks";
import type { Result, Rows } from "../../data/topic";
import { literal, withQuery } from "../../data/topic";
import { bytes, count, sentence } from "../../format";
import * as apiPath from "../../paths.gen";
import { Detail, LinkTo, menuColumn, ResultTable } from "../parts";

/** SessionTable lists all sessions, or those of one target or one initiator. */
export function SessionTable({ target, initiator }: { target?: string; initiator?: string }) {
  const stale = useSummary().data?.stale;
  const columns: (Column<Session> | false)[] = [
    !initiator && {
      header: "Initiator",
      sort: "initiator",
      cell: (s) => <Detail note={s.address}>{s.initiator}</Detail>,
    },
    { header: "Node", sort: "node", cell: (s) => <LinkTo page="nodes" name={s.node} /> },
    !!initiator && { header: "From", cell: (s) => s.address },
    !target && {
      header: "Target",
      sort: "target",
      optional: true,
      cell: (s) => (s.target ? <LinkTo page="targets" name={s.target} /> : <None text="discovery" />),
    },
    { header: "Since", sort: "since", optional: true, cell: (s) => <Time value={s.since} /> },
    { header: "Read", sort: "read_bytes", kind: "numeric", optional: true, cell: (s) => bytes(s.read_bytes) },
    { header: "Written", sort: "write_bytes", kind: "numeric", optional: true, cell: (s) => bytes(s.write_bytes) },
    menuColumn(
      (s) => `session ${s.tsih} on ${s.node}`,
      (s) => [act.closeSession(s)],
    ),
  ];
  return (
    <ListTable
      label="Sessions"
      path={apiPath.sessions}
      param={target || initiator ? "sessions" : "q"}
      where={target ? `target=${literal(target)}` : initiator && `initiator=${literal(initiator)}`}
      fields="node,target,initiator,address,tsih,since,read_bytes,write_bytes"
      sort="initiator,target,node"
      columns={columns.filter((c) => !!c)}
      rowKey={(s) => `${s.node} ${s.tsih}`}
      empty={
        stale ? (
          <Empty icon="unknown" title="The sessions are unknown without quorum" />
        ) : (
          <Empty icon="host" title="No initiator is logged in">
            If a host cannot log in, look at the <a href="/hosts/refused">refused logins</a>.
          </Empty>
        )
      }
    />
  );
}

/** statusCauses explains the login status codes of RFC 7143, section 11.13.5. */
const statusCauses: Record<string, string> = {
  "(2/2)": "The target does not allow this initiator. Check its ACL.",
  "(2/3)": "The target does not exist.",
};

/** refusalCause returns the cause of a refused login, in plain words if it is only a status code. */
export function refusalCause({ cause, auth_failed: chap }: RefusedLogin): string {
  return (!chap && statusCauses[cause.slice(-5)]) || sentence(cause);
}

const refusedColumns: Column<RefusedLogin>[] = [
  { header: "Initiator", sort: "initiator", cell: (r) => <Detail note={r.address}>{r.initiator}</Detail> },
  {
    header: "Cause",
    cell: (r) => <Detail note={r.target ? `Target ${r.target}` : "Discovery"}>{refusalCause(r)}</Detail>,
  },
  { header: "Attempts", sort: "count", kind: "numeric", optional: true, cell: (r) => count(r.count) },
  { header: "Latest", sort: "last", optional: true, cell: (r) => <Time value={r.last} /> },
];

function refusedMenu(targets: Target[]): Column<RefusedLogin> {
  return menuColumn(
    (r) => `refused initiator ${r.initiator}`,
    (r) => {
      const refusing = targets.filter(
        (t) => (!r.target || r.target === t.iqn) && act.missingEntries(t.acl, r).length > 0,
      );
      return [
        !r.auth_failed && refusing.length > 0 && act.admitRefused(r, refusing),
        { label: "Give it a disk", href: withQuery("/hosts/new-disk", { initiator: r.initiator }) },
      ];
    },
  );
}

/** RefusedTable lists refused logins. */
export function RefusedTable({ result, pageSize }: { result: Result<Rows<RefusedLogin>>; pageSize?: number }) {
  const targets = useList<Target>(apiPath.targets, { fields: "iqn,acl" });
  return (
    <ResultTable
      label="Refused logins"
      result={result}
      columns={[...refusedColumns, refusedMenu(targets.data?.items ?? [])]}
      sort="-last"
      pageSize={pageSize}
      searchText={pageSize ? undefined : (r) => `${r.initiator} ${r.address} ${r.target} ${r.cause}`}
      rowKey={(r) => `${r.initiator} ${r.address} ${r.target}`}
      empty={
        <Empty icon="ok" title="No login was refused in the last 24 hours">
          A host that fails to log in appears here with the cause, and you can allow it with one step.
        </Empty>
      }
    />
  );
}
