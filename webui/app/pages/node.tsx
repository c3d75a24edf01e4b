// One node: its state, whether it can be stopped, its portals, its volumes and its performance.

import * as actions from "../actions";
import type { Node, NodeCapacity, NodeDrain, Obstacle, Portal, Service, Volume } from "../api.gen";
import { Forecast, Performance, RateStats, useHistory } from "../charts/performance";
import { ActionButton, ActionMenu, type MenuEntry } from "../components/action";
import { Icon } from "../components/icon";
import { Card, Empty, Facts, Notice, Page, Stat } from "../components/layout";
import { Loaded, NextStep } from "../components/result";
import { Badge, Meter, None, Tags, Time, Unknown } from "../components/status";
import { type Column, Table } from "../components/table";
import { useList, useLive, useSummary } from "../data/hooks";
import { outage } from "../data/stream";
import { anyOf } from "../data/topic";
import { bytes, count, duration, isSet, sentence } from "../format";
import * as apiPath from "../paths.gen";
import { href, navigate } from "../router";
import { useStore } from "../store";
import { costOf, type NodeImpact, servicesOn } from "../topology/cost";
import { NodeBadge } from "../topology/diagram";
import { impactOf } from "../topology/model";
import { ObjectProblems } from "./problems";
import { VolumeTable } from "./volumes";

const isRunning = (n: Node) => n.state === "online" || n.state === "suspect";
const isStorage = (n: Node) => !!n.roles?.includes("storage");
const notReported = <Unknown reason="The node has not reported this value to the leader." />;

/** nodeActions returns the less common actions of a node. */
export function nodeActions(n: Node, impact: NodeImpact | undefined): MenuEntry[] {
  const leave = () => location.pathname === href("nodes", n.name) && navigate("/nodes", true);
  return [
    isStorage(n) && actions.evacuateNode(n),
    actions.standbyNode(n),
    actions.labelNode(n),
    !!n.old_workers?.length && actions.restartWorkers(n),
    actions.testFence(n),
    n.state === "lost" && { href: "/fencing", label: "Show the pending fence" },
    isRunning(n) && actions.fenceNode(n, impact && costOf(impact).text),
    n.state === "fenced" && actions.unfenceNode(n),
    n.state === "fenced" && { action: actions.replaceNode(n), onDone: leave },
    (n.state === "fenced" || n.state === "left") && { action: actions.removeNode(n), onDone: leave },
  ];
}

/** useImpact returns a function that returns what the loss of a node would cost, or undefined if that is unknown. */
export function useImpact(): (node: Node) => NodeImpact | undefined {
  const summary = useSummary().data;
  const volumes = useList<Volume>(apiPath.volumes, { fields: "primary,isr,lv,health" }).data?.items;
  const services = useList<Service>(apiPath.services, { fields: "name,node,state" }).data?.items;
  if (!summary || summary.stale || !volumes || !services) return () => undefined;
  return (node) => ({ ...impactOf(node, summary.quorum, volumes), services: servicesOn(node, services) });
}

/** IfItFails says what the loss of a node would cost. */
export function IfItFails({ node, impact }: { node: Node; impact: NodeImpact | undefined }) {
  if (!impact) return <Unknown reason="The volumes or services are loading, or the cluster has no quorum." />;
  if (!isRunning(node)) return <None text="It is not an active member." />;
  const { tone, text } = costOf(impact);
  return (
    <>
      <span class={`toned tone-${tone}`}>
        <Icon name={tone} />
      </span>{" "}
      {text}
    </>
  );
}

/** DiskSpace shows how full the filesystem of a node's replicas is. */
export function DiskSpace({ node }: { node: Node }) {
  // Unlike node.space, the capacity leaves out the blocks that are reserved for root, as the charts do.
  const usage = useList<NodeCapacity>(apiPath.capacityNodes).data?.items.find((c) => c.node === node.name)?.volumes;
  if (!isStorage(node)) return <None text="no storage role" />;
  const space = usage ?? node.space;
  if (!space) return notReported;
  const { free, size } = space;
  return (
    <div class="progress">
      <Meter
        label={`Used space on ${node.name}`}
        value={size - free}
        max={size}
        tone={usage?.filling ? "warn" : "info"}
      />
      <span class="small nowrap">{`${bytes(free)} free of ${bytes(size)}`}</span>
    </div>
  );
}

const obstacleColumns: Column<Obstacle>[] = [
  { header: "Obstacle", cell: (o) => <span class="prose">{sentence(o.why)}</span> },
  {
    header: "Next step",
    cell: (o) => (o.temporary ? <None text="Wait for the cluster." /> : <NextStep text={o.next} />),
  },
];

function Maintenance({ node }: { node: Node }) {
  const result = useLive<NodeDrain>(href("v1", "nodes", node.name, "drain"));
  const current = !useStore(outage) && !result.error;
  return (
    <Card title="Maintenance" flush>
      <Loaded result={result}>
        {({ safe, drained, obstacles, notes }) => {
          // Before a drain, only the obstacles that the drain will not remove are of interest.
          const shown = (obstacles ?? []).filter((o) => drained || !["leader", "primary", "service"].includes(o.kind));
          if (safe && !current)
            return <Notice tone="unknown">It is not known whether you can stop this node now.</Notice>;
          if (safe)
            return (
              <Notice tone="ok">
                {["You can stop this node safely now.", ...(notes ?? []).map(sentence)].join(" ")}
              </Notice>
            );
          return (
            <>
              <p class="card-note">
                {drained
                  ? "The node is drained, but do not stop it until these obstacles are gone."
                  : "Drain the node before you stop it. A drain moves its primaries and services to other nodes."}
              </p>
              <Table
                label="Obstacles to stopping the node"
                columns={obstacleColumns}
                rows={shown}
                empty={false}
                rowKey={(o) => `${o.kind} ${o.name} ${o.why}`}
                pageSize={5}
              />
            </>
          );
        }}
      </Loaded>
    </Card>
  );
}

const portalColumns: Column<Portal>[] = [
  { header: "Address", cell: (p) => p.address },
  {
    header: "State",
    cell: (p) => (
      <>
        <Badge state={p.state} /> {p.error}
      </>
    ),
  },
  {
    header: "Takeover",
    optional: true,
    cell: (p) => (p.takeover ? `${p.takeover}${p.holder ? `, held by ${p.holder}` : ""}` : <None />),
  },
  {
    header: "Actions",
    kind: "actions",
    cell: (p) => (
      <ActionButton
        small
        action={actions.removePortal(p)}
        disabled={p.from === "file" && "This portal is set by listen.iscsi in the node's clusterd.toml."}
      />
    ),
  },
];

function Portals({ node }: { node: Node }) {
  const result = useList<Portal>(apiPath.portals, { q: anyOf("node", [node.name]) });
  return (
    <Card title="Portals" actions={<ActionButton small action={actions.addPortal(node)} />} flush>
      <Loaded result={result}>
        {({ items }) => (
          <Table
            label="Portals"
            columns={portalColumns}
            rows={items}
            rowKey={(p) => p.address}
            empty={<Empty title="The node has no portals" />}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Details({ node: n, impact }: { node: Node; impact: NodeImpact | undefined }) {
  const workers = Object.values(n.workers ?? {}).map((w) => (
    <div key={w.kind}>
      {w.kind} <Badge state={w.state} /> {w.error}
    </div>
  ));
  return (
    <Card title="Details">
      <Facts
        items={[
          ["If it fails", <IfItFails key="impact" node={n} impact={impact} />],
          ["Since", isSet(n.since) && <Time value={n.since} />],
          ["Reason", n.reason],
          ["Roles", <Tags key="roles" items={n.roles} />],
          ["Workers", workers.length > 0 ? <div class="progress">{workers}</div> : notReported],
          ["Old workers", n.old_workers?.join(", ")],
          ["Watchdog", n.self_fence && [n.self_fence.watchdog, n.self_fence.error].filter(Boolean).join(": ")],

          ["Mounts", n.mounts?.join(", ")],
          ["Labels", <Tags key="labels" items={Object.entries(n.labels ?? {}).map((label) => label.join("="))} />],
          ["API address", n.api],
          ["Second address", n.alt_address],
          ["Initiator", n.initiator],
          ["Incarnation", n.incarnation],
        ]}
      />
    </Card>
  );
}

function Content({ node: n }: { node: Node }) {
  const history = useHistory({ node: n.name });
  const impact = useImpact()(n);
  return (
    <>
      <ObjectProblems kind="node" name={n.name} />
      <div class="stats six">
        <Stat
          label="Vote"
          value={n.vote}
          note={
            n.lease_left_ns > 0
              ? `lease valid for ${duration(n.lease_left_ns)}`
              : n.state === "unknown"
                ? "lease unknown"
                : "no lease"
          }
        />
        <Stat
          label="Serves"
          value={impact ? count(impact.primaries) : notReported}
          note={impact?.primaries === 1 ? "volume as its primary" : "volumes as their primary"}
        />
        <Stat
          label="Free space"
          value={n.space ? bytes(n.space.free) : notReported}
          note={n.space ? "for replicas" : "not reported"}
        />
        <RateStats history={history} />
      </div>
      <div class="split">
        <div class="stack">
          {isRunning(n) && <Maintenance node={n} />}
          <Portals node={n} />
          {isStorage(n) && (
            <Card title="Disk space">
              <DiskSpace node={n} />
              <p>
                <Forecast node={n.name} />
              </p>
            </Card>
          )}
        </div>
        <Details node={n} impact={impact} />
      </div>
      {isStorage(n) && (
        <>
          <Card title="Volumes with a replica on this node" flush>
            <VolumeTable
              where={`${anyOf("replicas", [n.name])} internal=false`}
              pageSize={10}
              empty={<Empty title="The node has no replicas" />}
            />
          </Card>
          <Performance history={history} />
        </>
      )}
    </>
  );
}

/** NodePage shows one node. */
export function NodePage({ name }: { name: string }) {
  const result = useLive<Node>(href("v1", "nodes", name));
  const n = result.data;
  const impact = useImpact();
  return (
    <Page
      title={name}
      parent={{ href: "/nodes", label: "Nodes" }}
      status={
        n && (
          <>
            <NodeBadge node={n} /> {n.standby && <Badge state="standby" />}
          </>
        )
      }
      actions={
        n && (
          <>
            <ActionButton action={n.drained ? actions.undrainNode(n) : actions.drainNode(n)} />
            <ActionMenu of={`node ${name}`} entries={() => nodeActions(n, impact(n))} />
          </>
        )
      }
    >
      <Loaded result={result}>{(node) => <Content node={node} />}</Loaded>
    </Page>
  );
}
