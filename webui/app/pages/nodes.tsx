// The list of nodes: who votes, leads and serves, and what the loss of each node would cost.

import { useState } from "preact/hooks";
import * as actions from "../actions";
import type { ForcePlan, Node, Relocation, SelfHealing, Summary } from "../api.gen";
import { ActionButton, ActionMenu } from "../components/action";
import { Command } from "../components/command";
import { Card, Facts, Notice, Page } from "../components/layout";
import { Loaded } from "../components/result";
import { Badge, Meter, None, Tags, Unknown } from "../components/status";
import { type Column, Table } from "../components/table";
import { useGet, useList, useLive, useSummary } from "../data/hooks";
import { quorumLost } from "../data/stream";
import { bytes, count, duration, plural, sentence } from "../format";
import * as apiPath from "../paths.gen";
import { href } from "../router";
import { useStore } from "../store";
import { NodeBadge, Topology } from "../topology/diagram";
import { DiskSpace, IfItFails, NodePage, nodeActions, useImpact } from "./node";

function NodeTable({ nodes }: { nodes: Node[] }) {
  const impact = useImpact();
  const columns: Column<Node>[] = [
    { header: "Name", sort: "name", cell: (n) => <a href={href("nodes", n.name)}>{n.name}</a> },
    {
      header: "State",
      sort: "state",
      cell: (n) => (
        <>
          <NodeBadge node={n} /> {n.standby && <Badge state="standby" />}
          <div class="detail detail-note phone-only">
            If it fails: <IfItFails node={n} impact={impact(n)} />
            <DiskSpace node={n} />
          </div>
        </>
      ),
    },
    { header: "Vote", sort: "vote", optional: true, cell: (n) => n.vote },
    { header: "Roles", optional: true, cell: (n) => <Tags items={n.roles} /> },
    { header: "Portals", optional: true, cell: (n) => n.portals?.join(", ") || <None /> },
    {
      header: "Serves",
      kind: "numeric",
      optional: true,
      cell: (n) => {
        const primaries = impact(n)?.primaries;
        return primaries === undefined ? (
          <Unknown reason="The volumes are loading, or the cluster has no quorum." />
        ) : (
          plural(primaries, "volume")
        );
      },
    },
    { header: "Disk", optional: true, cell: (n) => <DiskSpace node={n} /> },
    { header: "If it fails", optional: true, cell: (n) => <IfItFails node={n} impact={impact(n)} /> },
    {
      header: "Actions",
      kind: "actions",
      cell: (n) => (
        <ActionMenu
          small
          of={`node ${n.name}`}
          entries={() => [n.drained ? actions.undrainNode(n) : actions.drainNode(n), ...nodeActions(n, impact(n))]}
        />
      ),
    },
  ];
  return (
    <Table
      label="Nodes"
      columns={columns}
      rows={nodes}
      rowKey={(n) => n.name}
      sort="name"
      searchText={nodes.length > 8 ? (n) => [n.name, n.state, n.roles, n.portals].join(" ") : undefined}
    />
  );
}

function QuorumCard({ summary: { quorum: q, stale } }: { summary: Summary }) {
  const unknown = stale && <Unknown reason="The cluster has no quorum." />;
  const lost = useStore(quorumLost);
  const state = lost ? "no-quorum" : q.quorate && !stale ? "ok" : "unknown";
  return (
    <Card title="Quorum" actions={<Badge state={state} label={state === "ok" ? "quorate" : undefined} />}>
      <Facts
        items={[
          ["Leader", q.leader || <None />],
          ["Votes", `${q.online?.length ?? 0} of ${q.voters?.length ?? 0} online, ${q.needed} needed`],
          ["Tolerates", unknown || (q.survives > 0 ? `the loss of ${plural(q.survives, "voter")}` : "no further loss")],
          ["Arbiter", q.arbiter && `${q.arbiter.address} (${q.arbiter.state})`],
          ["Tiebreak", q.race],
        ]}
      />
    </Card>
  );
}

function PlacementCard({ stale }: { stale: boolean }) {
  const healing = useLive<SelfHealing>(apiPath.selfHealing);
  const progress = useLive<Relocation>(apiPath.rebalance).data;
  const running = progress?.state === "running";
  const plan = useGet<Relocation>(running || stale ? undefined : apiPath.rebalancePlan, 30);
  const moves = plan.data?.moves?.length ?? 0;
  const unknown = (error?: { message: string }) => (
    <Unknown reason={stale ? "The cluster has no quorum." : sentence(error?.message ?? "the value is loading")} />
  );
  const h = healing.data;
  return (
    <Card title="Placement">
      <Facts
        items={[
          [
            "Self-healing",
            !h ? unknown(healing.error) : h.enabled ? `rebuilds a lost replica after ${duration(h.delay_ns)}` : "off",
          ],
          ["Lost replicas", !!h?.rebuilds?.length && count(h.rebuilds.length)],
          [
            "Balance",
            running ? (
              <div class="progress">
                <Meter label="Rebalance" value={progress.copied} max={progress.size} />
                {`${bytes(progress.copied)} of ${bytes(progress.size)} moved`}
              </div>
            ) : !plan.data ? (
              unknown(plan.error)
            ) : moves > 0 ? (
              `${plural(moves, "move")} would improve it`
            ) : (
              "no move would improve it"
            ),
          ],
        ]}
      />
      <div class="row">
        {running && <ActionButton small action={actions.stopRebalance()} />}
        {plan.data && (
          <ActionButton
            small
            action={actions.rebalance(plan.data)}
            disabled={moves === 0 && "No move would improve the balance."}
          />
        )}
        {h && (
          <ActionButton small action={actions.configureSelfHealing(h)}>
            Configure self-healing
          </ActionButton>
        )}
      </div>
    </Card>
  );
}

/** ForcedQuorum previews a forced quorum. Only root on the node can force it. */
function ForcedQuorum() {
  // The node contacts every member to make the plan, so the page requests it only on demand.
  const [open, setOpen] = useState(false);
  const result = useGet<ForcePlan>(open ? apiPath.quorumForce : undefined, 30);
  return (
    <Card>
      <details class="advanced" onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>If the other voters are permanently lost</summary>
        <div class="stack">
          <Loaded result={result}>
            {(plan) => (
              <>
                <Notice tone="warn">
                  A forced quorum continues with the state of {plan.node}, and discards changes that only the lost nodes
                  have. {sentence(plan.warning ?? "")}
                </Notice>
                <Facts
                  items={[
                    ["Must be powered off", [...(plan.lost ?? []), ...(plan.silent ?? [])].join(", ")],
                    ["Stay in the cluster", plan.survivors?.join(", ")],
                    ["Stay down, with no replica on the remaining nodes", plan.unavailable?.join(", ")],
                    ["May lose recent writes", plan.outdated?.join(", ")],
                  ]}
                />
                <Command label={`Run as root on ${plan.node}`} text="clusteradm cluster recover" />
              </>
            )}
          </Loaded>
        </div>
      </details>
    </Card>
  );
}

function NodeList() {
  const summary = useSummary().data;
  const lost = useStore(quorumLost);
  const nodes = useList<Node>(apiPath.nodes, {
    fields: "name,state,incarnation,vote,roles,portals,space,labels,stopped,drained,standby,old_workers",
  });
  return (
    <Page
      title="Nodes"
      description="The machines that run clusterd and are members of the cluster."
      actions={<ActionButton primary icon="plus" action={actions.addNode()} />}
    >
      {lost && <ForcedQuorum />}
      {nodes.data?.total === 1 && (
        <Notice tone="info" title="The cluster has only one node, so it cannot survive a failure.">
          Install Blockhouse on two more machines. Then choose Add node, which shows the command to run on each.
        </Notice>
      )}
      <Card flush>
        <Loaded result={nodes}>{({ items }) => <NodeTable nodes={items} />}</Loaded>
      </Card>
      <div class="split">
        <Topology />
        {summary && (
          <div class="stack">
            <QuorumCard summary={summary} />
            <PlacementCard stale={summary.stale} />
          </div>
        )}
      </div>
    </Page>
  );
}

/** NodesPage shows /nodes and /nodes/NAME. */
export function NodesPage({ path: [name] }: { path: string[] }) {
  return name === undefined ? <NodeList /> : <NodePage name={name} />;
}
