// Pending fences, the fence methods of the nodes, the fence devices and the history.

import * as act from "../actions";
import type { Fence, FenceDevice, FenceEvent, FenceMethods, Node } from "../api.gen";
import { ActionButton } from "../components/action";
import { Card, Empty, Facts, Notice, Page } from "../components/layout";
import { Loaded } from "../components/result";
import { Badge, None, Tags, Time, type Tone } from "../components/status";
import { type Column, ListTable, Table } from "../components/table";
import { useList, useSummary } from "../data/hooks";
import { outage } from "../data/stream";
import { sentence } from "../format";
import * as apiPath from "../paths.gen";
import { useStore } from "../store";
import { costOf } from "../topology/cost";
import { NodeBadge } from "../topology/diagram";
import { useImpact } from "./node";
import { combine, Detail, LinkTo, menuColumn, ResultTable } from "./parts";

const tabs = [
  { href: "/fencing", label: "Nodes" },
  { href: "/fencing/devices", label: "Devices" },
  { href: "/fencing/history", label: "History" },
];

/** useFenceEvents returns the events of one incarnation, the newest first. All nodes share one topic. */
function useFenceEvents(event: string, node: string, incarnation: number): FenceEvent[] {
  const query = { q: `event=${event}`, sort: "-index", limit: 500 };
  const all = useList<FenceEvent>(apiPath.fenceHistory, query).data?.items ?? [];
  return all.filter((e) => e.node === node && e.incarnation === incarnation);
}

function PendingFence({ fence }: { fence: Fence }) {
  const tried = useFenceEvents("end", fence.node, fence.incarnation).slice(0, 3);
  return (
    <Notice tone="bad" title={`Node ${fence.node} is lost, and its fence is not confirmed`}>
      <p>
        Its locks, journals and services are not recovered until the cluster knows that the node can no longer write.
        Power the node on, or wait for its fence methods. Confirm a reset only if you have seen that the node is off.
      </p>
      <div>
        <ActionButton action={act.confirmFence(fence)}>Confirm that {fence.node} was reset…</ActionButton>
      </div>
      <Facts
        items={[
          ["Lost since", <Time key="" value={fence.since} />],
          ["Cause", fence.reason],
          ["Waiting for", fence.waiting],
          ["Attempts", fence.attempts],
          [
            "Latest attempts",
            tried.length > 0 &&
              tried.map((e) => (
                <p key={e.index}>
                  <Time value={e.time} /> {e.method}: {e.reason}
                </p>
              )),
          ],
          ["Epoch", fence.epoch],
        ]}
      />
    </Notice>
  );
}

/** FencedNode offers the manual confirmation for a node that is only known to have lost its storage access. */
function FencedNode({ node }: { node: Node }) {
  const [fenced] = useFenceEvents("fenced", node.name, node.incarnation);
  if (!fenced) return null;
  return (
    <Notice tone="info" title={`Node ${node.name} is fenced and has not rejoined`}>
      <p>
        It was fenced at <Time value={fenced.time} />
        {fenced.method === "target" && node.reset
          ? " by the targets, and its reset is confirmed. The audit log shows by whom."
          : fenced.method === "target"
            ? " by the targets. Its processes may still run, so a volume or a service may wait until you confirm that it was reset."
            : ` with the method ${fenced.method}.`}
      </p>
      {fenced.method !== "manual" && !node.reset && (
        <div>
          <ActionButton action={act.confirmFence(fenced)}>Confirm that {node.name} was reset…</ActionButton>
        </div>
      )}
    </Notice>
  );
}

function PendingFences({ fences, failed }: { fences: Fence[]; failed: boolean }) {
  const stale = useSummary().data?.stale;
  const down = useStore(outage);
  if (fences.length > 0) return fences.map((fence) => <PendingFence key={fence.node} fence={fence} />);
  if (down || failed) return <Notice tone="unknown">No fence was pending at the last update.</Notice>;
  return stale ? (
    <Notice tone="unknown">No node can be fenced while the cluster has no quorum.</Notice>
  ) : (
    <Notice tone="ok">No fence is pending.</Notice>
  );
}

function Watchdog({ node: { self_fence: f } }: { node: Node }) {
  if (!f) return <None />;
  const tone: Tone = f.error ? "bad" : f.watchdog === "armed" ? "ok" : "off";
  return (
    <Detail note={f.error ?? (f.sbd && `SBD: ${f.sbd}`)}>
      <Badge state={f.watchdog === "waits" ? "waiting" : f.watchdog} tone={tone} />
    </Detail>
  );
}

function NodeMethods({ fences }: { fences: Fence[] }) {
  const lists = combine(
    useList<Node>(apiPath.nodes, { fields: "name,state,incarnation,stopped,drained,reset,self_fence" }),
    useList<FenceMethods>(apiPath.fenceMethods),
  );
  const impactOf = useImpact();
  const methodsOf = (n: Node) => lists.data?.[1].items.find((m) => m.node === n.name);
  const columns: Column<Node>[] = [
    { header: "Node", cell: (n) => <LinkTo page="nodes" name={n.name} /> },
    { header: "State", cell: (n) => <NodeBadge node={n} /> },
    {
      header: "Fence methods",
      cell(n) {
        const set = methodsOf(n);
        if (!set?.methods?.length) return <None text="no device" />;
        return (
          <Detail note={set.off && "The node stays powered off."}>
            <Tags items={set.methods.map(act.methodText)} />
          </Detail>
        );
      },
    },
    { header: "Watchdog", optional: true, cell: (n) => <Watchdog node={n} /> },
    menuColumn(
      (n) => `the fencing of ${n.name}`,
      (n) => {
        const fence = fences.find((f) => f.node === n.name);
        const impact = impactOf(n);
        return [
          act.setFenceMethods(n.name, methodsOf(n)),
          act.testFence(n),
          act.unfenceNode(n),
          act.fenceNode(n, impact && costOf(impact).text),
          fence && act.confirmFence(fence),
        ];
      },
    ),
  ];
  return (
    <>
      {lists.data?.[0].items
        .filter((n) => n.state === "fenced" && !n.stopped)
        .map((n) => (
          <FencedNode key={n.name} node={n} />
        ))}
      <Card flush>
        <Loaded result={lists}>
          {([nodes]) => <Table label="Fence methods" rows={nodes.items} columns={columns} rowKey={(n) => n.name} />}
        </Loaded>
      </Card>
      <Card title="How a lost node is fenced">
        <ol class="steps">
          <li>
            <strong>Target-level fencing.</strong> Every target revokes the node's access. This needs no setup.
          </li>
          <li>
            <strong>Fence methods.</strong> If that is not sufficient, the cluster tries the node's{" "}
            <a href="/fencing/devices">devices</a> in order.
          </li>
          <li>
            <strong>Manual confirmation.</strong> An admin can confirm at any time that the node was reset.
          </li>
        </ol>
      </Card>
    </>
  );
}

const deviceColumns: Column<FenceDevice>[] = [
  { header: "Device", sort: "name", cell: (d) => <Detail note={d.agent}>{d.name}</Detail> },
  {
    header: "Options",
    cell: (d) => (
      <Tags
        items={[...Object.entries(d.params ?? {}).map((p) => p.join("=")), ...(d.has_secrets ? ["(secrets)"] : [])]}
      />
    ),
  },
  { header: "Reachable from", optional: true, cell: (d) => d.executors?.join(", ") || "all nodes" },
  menuColumn(
    (d) => `fence device ${d.name}`,
    (d) => [act.setFenceDevice(d), act.removeFenceDevice(d)],
  ),
];

function Devices() {
  return (
    <ResultTable
      label="Fence devices"
      result={useList<FenceDevice>(apiPath.fenceDevices)}
      columns={deviceColumns}
      rowKey={(d) => d.name}
      empty={
        <Empty
          icon="fence"
          title="There are no fence devices yet"
          action={<ActionButton action={act.setFenceDevice()} />}
        >
          With a device such as a BMC or a switched power outlet, the cluster resets a lost node without waiting for
          you.
        </Empty>
      }
    />
  );
}

const events: Record<string, [label: string, tone: Tone]> = {
  evict: ["evicted", "bad"],
  start: ["attempt started", "busy"],
  end: ["attempt ended", "info"],
  fenced: ["fenced", "warn"],
  admit: ["admitted", "ok"],
};

const historyColumns: Column<FenceEvent>[] = [
  { header: "Time", sort: "index", cell: (e) => <Time value={e.time} /> },
  { header: "Node", sort: "node", cell: (e) => e.node },
  {
    header: "Event",
    cell: (e) => <Badge state={events[e.event]?.[0] ?? e.event} tone={events[e.event]?.[1] ?? "info"} />,
  },
  {
    header: "Method",
    optional: true,
    cell: (e) => <Detail note={e.operator && `by ${e.operator}`}>{e.method}</Detail>,
  },
  { header: "Reason", cell: (e) => <Detail note={e.evidence}>{sentence(e.reason ?? "")}</Detail> },
];

/** FencingPage shows the pending fences above the methods, the devices or the history. */
export function FencingPage({ path: [tab] }: { path: string[] }) {
  const pending = useList<Fence>(apiPath.fence);
  const fences = pending.data?.items ?? [];
  return (
    <Page
      title="Fencing"
      description="Fencing ensures that a lost node can no longer write."
      tabs={tabs}
      actions={<ActionButton icon="plus" action={act.setFenceDevice()} />}
    >
      {(!tab || fences.length > 0) && (
        <Loaded result={pending}>{() => <PendingFences fences={fences} failed={!!pending.error} />}</Loaded>
      )}
      {tab === "devices" ? (
        <Card flush>
          <Devices />
        </Card>
      ) : tab === "history" ? (
        <Card flush>
          <ListTable
            label="Fence history"
            path={apiPath.fenceHistory}
            sort="-index"
            columns={historyColumns}
            rowKey={(e) => `${e.index} ${e.node} ${e.event}`}
            empty={<Empty icon="fence" title="No node has been fenced yet" />}
          />
        </Card>
      ) : (
        <NodeMethods fences={fences} />
      )}
    </Page>
  );
}
