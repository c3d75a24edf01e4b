// Self-healing, the rolling upgrade, and the export of the configuration.

import * as act from "../../actions";
import type { ClusterConfExport, Move, SelfHealing, Upgrade, UpgradeNode } from "../../api.gen";
import { ActionButton } from "../../components/action";
import { Command } from "../../components/command";
import { Card, Empty, Facts, Notice } from "../../components/layout";
import { Loaded } from "../../components/result";
import { Badge, Meter, None, Unknown } from "../../components/status";
import { type Column, Table } from "../../components/table";
import { useGet, useLive } from "../../data/hooks";
import { useSession } from "../../data/session";
import { duration, sentence } from "../../format";
import * as apiPath from "../../paths.gen";
import { Detail, LinkTo } from "../parts";

const rebuildColumns: Column<Move>[] = [
  { header: "Volume", cell: (m) => <LinkTo page="volumes" name={m.volume} /> },
  { header: "Lost on", cell: (m) => m.from ?? "a removed node" },
  { header: "Rebuilt on", optional: true, cell: (m) => m.to ?? <None text="not chosen" /> },
  {
    header: "State",
    cell: (m) => (
      <Detail note={m.reason && sentence(m.reason)}>
        {m.state === "running" ? (
          <Meter value={m.copied ?? 0} max={m.size ?? 0} label={`Rebuild of ${m.volume}`} />
        ) : (
          <Badge state={m.state} />
        )}
      </Detail>
    ),
  },
];

/** SelfHealingSettings shows the settings of self-healing and the lost replicas. */
export function SelfHealingSettings() {
  return (
    <Loaded result={useLive<SelfHealing>(apiPath.selfHealing)}>
      {(healing) => (
        <>
          <Card title="Self-healing" actions={<ActionButton small action={act.configureSelfHealing(healing)} />}>
            <p class="muted">
              When a node stays down or a disk fails, the cluster can rebuild the lost replicas on other nodes.
            </p>
            <Facts
              items={[
                [
                  "State",
                  <Badge key="" state={healing.enabled ? "on" : "off"} tone={healing.enabled ? "ok" : "off"} />,
                ],
                ["Delay", duration(healing.delay_ns)],
                ["Replicas at a time", healing.parallel],
              ]}
            />
          </Card>
          <Card flush title="Lost replicas">
            <Table
              label="Lost replicas"
              rows={healing.rebuilds ?? []}
              columns={rebuildColumns}
              rowKey={(m) => `${m.uuid} ${m.from}`}
              empty={<Empty icon="ok" title="No replica is lost" />}
            />
          </Card>
        </>
      )}
    </Loaded>
  );
}

const nodeColumns: Column<UpgradeNode>[] = [
  { header: "Node", cell: (n) => <LinkTo page="nodes" name={n.name} /> },
  { header: "Version", cell: (n) => n.version ?? <Unknown reason="The node is unreachable." /> },
  { header: "Newest format", optional: true, cell: (n) => n.format },
  { header: "Old workers", cell: (n) => n.old_workers?.join(", ") ?? <None /> },
  {
    header: "Actions",
    kind: "actions",
    cell: (n) => n.old_workers && <ActionButton small action={act.restartWorkers(n)} />,
  },
];

function UpgradeState({ upgrade: { format, missing } }: { upgrade: Upgrade }) {
  const cluster = useSession()?.cluster ?? "";
  if (format.possible > format.in_force) {
    return (
      <Notice tone="info" title={`Every node supports cluster format ${format.possible}`}>
        <p>Activate it to complete the upgrade. Until then, any node can return to the previous version.</p>
        <div>
          <ActionButton action={act.activateFormat(format, cluster)} />
        </div>
      </Notice>
    );
  }
  if (missing?.length)
    return <Notice tone="busy">To continue the upgrade, install the new package on {missing.join(", ")}.</Notice>;
  return (
    <Notice tone="ok">
      Cluster format {format.in_force} is active, and is the newest format that the nodes support.
    </Notice>
  );
}

/** Cluster shows the progress of a rolling upgrade, and the configuration as a cluster.conf. */
export function Cluster() {
  const conf = useGet<ClusterConfExport>(apiPath.clusterConf);
  return (
    <>
      <Loaded result={useGet<Upgrade>(apiPath.upgrade, 10)}>
        {(upgrade) => (
          <>
            <UpgradeState upgrade={upgrade} />
            <Card flush title="Versions">
              <Table label="Versions" rows={upgrade.nodes ?? []} columns={nodeColumns} rowKey={(n) => n.name} />
            </Card>
          </>
        )}
      </Loaded>
      <div class="grid">
        <Card title="How to upgrade">
          <ol class="steps">
            <li>Install the new package on one node at a time, and wait until the cluster is healthy.</li>
            <li>Restart the old workers of each node on this page.</li>
            <li>Activate the new cluster format on this page.</li>
          </ol>
        </Card>
        <Card title="Configuration without secrets">
          <Loaded result={conf}>{({ text }) => <Command text={text} filename="cluster.conf" />}</Loaded>
        </Card>
      </div>
    </>
  );
}
