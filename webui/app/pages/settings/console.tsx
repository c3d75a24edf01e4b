// The TLS certificates and the host names of the web console.

import * as act from "../../actions";
import type { WebConsole, WebName, WebStatus } from "../../api.gen";
import { ActionButton } from "../../components/action";
import { Command } from "../../components/command";
import { Card, Empty } from "../../components/layout";
import { Loaded } from "../../components/result";
import { Badge, Time } from "../../components/status";
import { type Column, Table } from "../../components/table";
import { useGet } from "../../data/hooks";
import * as apiPath from "../../paths.gen";
import { Detail, menuColumn } from "../parts";

const columns: Column<WebConsole>[] = [
  { header: "Node", cell: (c) => <Detail note={<span class="nowrap">{c.url}</span>}>{c.node}</Detail> },
  {
    header: "State",
    cell: (c) => (
      <Detail note={c.error ?? c.certificate?.error}>
        <Badge state={c.error ? "failed" : !c.online ? "offline" : c.certificate?.error ? "degraded" : "serving"} />
      </Detail>
    ),
  },
  {
    header: "Certificate and SHA-256 fingerprint",
    optional: true,
    cell: ({ certificate }) =>
      certificate && <Detail note={<code>{certificate.fingerprint}</code>}>{certificate.file ?? "Self-signed"}</Detail>,
  },
  { header: "Expires", optional: true, cell: (c) => <Time value={c.certificate?.expires} /> },
];

/** Console shows the certificate of each node's console, and the accepted host names. */
export function Console() {
  return (
    <Loaded result={useGet<WebStatus>(apiPath.webStatus, 10)}>
      {(status) => (
        <>
          <Card flush title="Consoles">
            <Table label="Consoles" rows={status.consoles ?? []} columns={columns} rowKey={(c) => c.node} />
          </Card>
          <div class="grid">
            <Card title="Use your own certificate">
              <p>
                A private key never passes through the console. Copy the files to each node, and run this command there
                as root. The node reloads the files when an ACME client renews them.
              </p>
              <Command text="clusteradm web cert set /etc/ssl/san/fullchain.pem /etc/ssl/san/key.pem" />
            </Card>
            <Card flush title="Host names" actions={<ActionButton small icon="plus" action={act.addConsoleName()} />}>
              <Table<WebName>
                label="Host names"
                rows={status.names ?? []}
                rowKey={(n) => n.name}
                columns={[
                  { header: "Name", cell: (n) => <Detail note={n.node && `For node ${n.node}`}>{n.name}</Detail> },
                  menuColumn(
                    (n) => `host name ${n.name}`,
                    (n) => [act.removeConsoleName(n)],
                  ),
                ]}
                empty={
                  <Empty title="No name has been added">
                    The console accepts IP addresses and the names of the nodes.
                  </Empty>
                }
              />
            </Card>
          </div>
        </>
      )}
    </Loaded>
  );
}
