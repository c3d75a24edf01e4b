// The live diagram of hosts, their paths, nodes and replicas. It is ordinary HTML, so screen readers
// can read it, and only the paths are drawn in SVG.

import type { Disk, Node, Session, Volume } from "../api.gen";
import { Icon } from "../components/icon";
import { Card } from "../components/layout";
import { Loaded } from "../components/result";
import { Badge, type Tone, toneOf } from "../components/status";
import { useList, useSummary } from "../data/hooks";
import { anyOf, fitting } from "../data/topic";
import { count, plural } from "../format";
import * as apiPath from "../paths.gen";
import { href } from "../router";
import { type HostPaths, hostPaths, pathNodes, slotLinks, targetOf } from "./model";

const maxHosts = 6;
const maxVolumes = 6;
/** worstFirst puts a volume with one in-sync replica before a volume with two, although both are degraded. */
const worstFirst = "-health,isr,-luns,name";

/** NodeBadge shows the state of a node. A node that was shut down cleanly is stopped, not fenced. */
export function NodeBadge({ node }: { node: Pick<Node, "state" | "stopped" | "drained"> }) {
  return <Badge state={node.stopped ? "stopped" : node.state === "online" && node.drained ? "drained" : node.state} />;
}

/** replicaState returns the word and the tone of the replica on a node. */
export function replicaState(volume: Pick<Volume, "members" | "health">, node: string): [string, Tone] {
  const state = volume.members?.find((m) => m.node === node)?.state ?? "unknown";
  const word = state === "stale" ? "out of sync" : state === "in-sync" ? "in sync" : state;
  // These are only the last recorded roles, and nothing shows that the replica works.
  if (volume.health === "no-quorum") return [word, "unknown"];
  if (volume.health === "faulted" && toneOf(state) === "ok") return [`${word}, not serving`, "bad"];
  return [word, toneOf(state)];
}

function useHosts(volumes: Volume[], nodes: Node[]): { hosts: HostPaths[]; more: boolean; note?: string } {
  const stale = useSummary().data?.stale;
  const targets = [...new Set(volumes.flatMap((v) => (v.luns ?? []).map(targetOf)))];
  const selected = fitting(targets, 1200).sort();
  const partial = selected.length < targets.length;
  const q = anyOf("target", selected);
  const query = { q, sort: "initiator", limit: 200 };
  const sessions = useList<Session>(q && apiPath.sessions, { ...query, fields: "node,target,initiator" });
  const disks = useList<Disk>(q && apiPath.disks, { ...query, fields: "host,target,initiator" });
  const none = (note: string) => ({ hosts: [], more: false, note });
  if (!q)
    return none(
      volumes.length
        ? `${volumes.length > 1 ? "These volumes are" : "The volume is"} not exported.`
        : "There are no volumes yet.",
    );
  if (stale) return none("The paths of hosts are unknown without quorum.");
  if (!sessions.data) return none(sessions.error ? `The paths are unknown: ${sessions.error.message}.` : "Loading…");

  // If the list is cut off, the sessions of its last initiator are incomplete.
  const { items, next } = sessions.data;
  const complete = new Set(items.map((s) => s.initiator));
  if (next && complete.size > 1) complete.delete(items[items.length - 1].initiator);
  const found = hostPaths(volumes, items, disks.data?.items ?? [], nodes);
  const hosts = found.filter((h) => !next || complete.has(h.initiator));
  if (hosts.length === 0)
    return none(`No host is logged in${partial ? ` to the first ${plural(selected.length, "target")}` : ""}.`);
  return { hosts: hosts.slice(0, maxHosts), more: hosts.length > maxHosts || !!next || partial };
}

function Host({ host }: { host: HostPaths }) {
  const { size } = host.paths;
  const tone = host.missing === 0 ? "ok" : host.missing === size ? "bad" : "warn";
  return (
    <li>
      <div class={`topology-host tone-${tone}`} title={host.initiator}>
        <strong>
          <Icon name="host" /> {host.name}
        </strong>
        <span class="toned">
          {host.missing ? `${size - host.missing} of ${plural(size, "path")}` : plural(size, "path")}
        </span>
        <span class="visually-hidden">{[...host.paths].map(([node, state]) => `${node} ${state}`).join(", ")}</span>
      </div>
    </li>
  );
}

function Paths({ hosts, columns }: { hosts: HostPaths[]; columns: string[] }) {
  // Both rows have columns of equal width, so the ends of a line follow from their positions.
  const curves = hosts.flatMap((host, h) =>
    [...host.paths].flatMap(([node, state]) => {
      if (!columns.includes(node)) return [];
      const from = ((h + 0.5) / hosts.length) * 100;
      const to = ((columns.indexOf(node) + 0.25 + (0.5 * (h + 0.5)) / hosts.length) / columns.length) * 100;
      return <path key={`${h} ${node}`} class={state} d={`M${from} 0C${from} 55 ${to} 45 ${to} 100`} />;
    }),
  );
  return (
    <svg class="topology-paths" viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
      {curves}
    </svg>
  );
}

function Slot({ volume, columns, column }: { volume: Volume; columns: string[]; column: number }) {
  const node = columns[column];
  const [left, right] = slotLinks(volume, columns, column);
  const className = `topology-slot left-${left} right-${right}`;
  if (!volume.replicas?.includes(node)) return <li class={className} aria-hidden="true" />;
  const [word, tone] = replicaState(volume, node);
  return (
    <li class={className}>
      <a
        class={`topology-replica tone-${tone}${word === "primary" && tone === "ok" ? " primary" : ""}`}
        href={href("volumes", volume.name)}
      >
        <strong>{volume.name}</strong> <span>{word}</span>
      </a>
    </li>
  );
}

function Diagram({ nodes, volumes, total }: { nodes: Node[]; volumes: Volume[]; total: number }) {
  const { hosts, more, note } = useHosts(volumes, nodes);
  const columns = nodes.map((n) => n.name);
  const omitted = [
    total > volumes.length && `${volumes.length} of ${count(total)} volumes`,
    more && plural(hosts.length, "host"),
  ];
  return (
    <>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll a wide diagram */}
      <div class="topology-scroll" tabIndex={0}>
        <div class="topology" style={{ "--columns": nodes.length, "--hosts": hosts.length }}>
          {note ? (
            <p class="topology-note">{note}</p>
          ) : (
            <>
              <ul class="topology-hosts" aria-label="Hosts">
                {hosts.map((host) => (
                  <Host key={host.initiator} host={host} />
                ))}
              </ul>
              <Paths hosts={hosts} columns={columns} />
            </>
          )}
          <ul class="topology-nodes" aria-label="Nodes">
            {nodes.map((node, column) => (
              <li key={node.name}>
                <div class={`topology-node tone-${node.stopped ? "off" : toneOf(node.state)}`}>
                  <div class="topology-head">
                    <span>
                      <Icon name="node" /> <a href={href("nodes", node.name)}>{node.name}</a>
                      {node.vote === "leader" && <span class="muted small"> leader</span>}
                    </span>
                    <NodeBadge node={node} />
                  </div>
                  <ul aria-label={`Replicas on ${node.name}`}>
                    {volumes.map((volume) => (
                      <Slot key={volume.name} volume={volume} columns={columns} column={column} />
                    ))}
                  </ul>
                </div>
              </li>
            ))}
          </ul>
        </div>
      </div>
      <div class="legend" hidden={total === 0}>
        {[
          ["read solid", "active path"],
          ["muted dashed", "standby path"],
          ["bad dotted", "missing path"],
          ["ok solid", "replication"],
          ["warn dotted", "replica behind"],
        ].map(([swatch, text]) => (
          <span key={text}>
            <i class={`swatch ${swatch}`} />
            {text}
          </span>
        ))}
        {omitted.some(Boolean) && (
          <span class="legend-time">Showing {omitted.filter(Boolean).join(" and ")}, worst first</span>
        )}
      </div>
    </>
  );
}

/** Topology is the diagram of one volume, or of the cluster with its least healthy volumes. */
export function Topology({ volume }: { volume?: Volume }) {
  const nodes = useList<Node>(apiPath.nodes, { fields: "name,roles,state,vote,stopped,drained", sort: "name" });
  const volumes = useList<Volume>(volume ? undefined : apiPath.volumes, {
    fields: "name,health,primary,replicas,isr,luns,lv,members",
    q: "internal=false",
    sort: worstFirst,
    limit: maxVolumes,
  });
  return (
    <Card title="Topology" flush>
      <Loaded result={nodes}>
        {({ items }) =>
          volume ? (
            <Diagram
              nodes={items.filter((n) => pathNodes(volume, items).includes(n.name))}
              volumes={[volume]}
              total={1}
            />
          ) : (
            <Loaded result={volumes}>
              {(rows) => <Diagram nodes={items} volumes={rows.items} total={rows.total} />}
            </Loaded>
          )
        }
      </Loaded>
    </Card>
  );
}
