// The certificates of users, and the tokens of hosts, tenants and joining nodes.

import * as act from "../../actions";
import type { Credential } from "../../api.gen";
import { Card, Empty } from "../../components/layout";
import { Badge, Time, type Tone } from "../../components/status";
import { type Column, ListTable } from "../../components/table";
import * as apiPath from "../../paths.gen";
import { Detail, menuColumn } from "../parts";

const tones: Record<string, Tone> = { valid: "ok", expiring: "warn", expired: "bad" };

/** CredentialBadge shows whether a credential is accepted. */
export function CredentialBadge({ credential: { state } }: { credential: Credential }) {
  return <Badge state={state} tone={tones[state] ?? "off"} />;
}

const columns: Column<Credential>[] = [
  {
    header: "Holder",
    sort: "name",
    cell: (c) => <Detail note={<code>{c.id}</code>}>{c.name ?? "A joining node"}</Detail>,
  },
  {
    header: "Kind",
    sort: "kind",
    optional: true,
    cell: (c) => (c.kind === "user" ? `certificate (${c.role})` : `${c.kind} token`),
  },
  { header: "State", sort: "state", cell: (c) => <CredentialBadge credential={c} /> },
  { header: "Expires", sort: "expires", optional: true, cell: (c) => <Time value={c.expires} /> },
  menuColumn(
    (c) => `credential ${c.id}`,
    (c) => [c.kind !== "join" && c.state in tones && act.renewCredential(c), act.revokeCredential(c)],
  ),
];

/** Credentials lists the credentials. */
export function Credentials() {
  return (
    <Card flush title="Certificates and tokens">
      <ListTable
        label="Credentials"
        path={apiPath.credentials}
        sort="kind,name"
        columns={columns}
        rowKey={(c) => c.id}
        empty={
          <Empty icon="user" title="There are no certificates or tokens">
            A host gets its token when you <a href="/hosts/new-disk">give it a disk</a>. A script gets its certificate
            from <code>clusteradm user create</code>.
          </Empty>
        }
      />
    </Card>
  );
}
