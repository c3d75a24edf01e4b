// What the diagram shows, and what the loss of a node would cost. Nothing here touches the DOM.

import type { Disk, Node, Quorum, Session, Volume } from "../api.gen";

/** Placement holds the fields of a volume that the diagram needs. */
export type Placement = Pick<Volume, "name" | "primary" | "replicas" | "isr" | "luns" | "lv">;

/** NodeRoles holds the fields of a node that pathNodes needs. */
export type NodeRoles = Pick<Node, "name" | "roles">;

/** PathState is the state of a host's path to one node. A missing path is needed but has no session. */
export type PathState = "active" | "standby" | "missing";

/** HostPaths is a host with its paths, by the name of the node. */
export interface HostPaths {
  initiator: string;
  name: string;
  paths: Map<string, PathState>;
  missing: number;
}

/** targetOf returns the target of a LUN that is written as "IQN/NUMBER". */
export function targetOf(lun: string): string {
  return lun.slice(0, lun.lastIndexOf("/"));
}

/** pathNodes returns the nodes that may have to serve a volume. On shared disks, these are all storage nodes. */
export function pathNodes(volume: Placement, nodes: NodeRoles[]): string[] {
  return volume.lv ? nodes.filter((n) => n.roles?.includes("storage")).map((n) => n.name) : (volume.replicas ?? []);
}

/**
 * hostPaths returns the hosts that use the volumes, those with missing paths first. A host that
 * has a disk but no session is included, with all of its paths missing.
 */
export function hostPaths(
  volumes: Placement[],
  sessions: Pick<Session, "node" | "target" | "initiator">[],
  disks: Pick<Disk, "host" | "initiator" | "target">[],
  nodes: NodeRoles[] = [],
): HostPaths[] {
  const open = new Set(sessions.map((s) => JSON.stringify([s.initiator, s.target, s.node])));
  const uses = new Map([...sessions, ...disks].map((use) => [JSON.stringify([use.initiator, use.target]), use]));
  const hosts = new Map<string, HostPaths>();
  for (const { initiator, target } of uses.values()) {
    for (const volume of volumes.filter((v) => v.luns?.some((lun) => targetOf(lun) === target))) {
      const name = disks.find((d) => d.initiator === initiator)?.host ?? (initiator.split(":").at(-1) || initiator);
      const host = hosts.get(initiator) ?? { initiator, name, paths: new Map(), missing: 0 };
      hosts.set(initiator, host);
      for (const node of pathNodes(volume, nodes)) {
        const before = host.paths.get(node);
        if (before === "missing") continue;
        if (open.has(JSON.stringify([initiator, target, node]))) {
          host.paths.set(node, node === volume.primary || before === "active" ? "active" : "standby");
        } else {
          host.paths.set(node, "missing");
          host.missing++;
        }
      }
    }
  }
  return [...hosts.values()].sort((a, b) => b.missing - a.missing || a.name.localeCompare(b.name));
}

/**
 * replicationLinks returns the line between each column of the diagram and the next. The line is
 * "synced" if it lies between two in-sync replicas, and "broken" if it only leads to another replica.
 */
export function replicationLinks(volume: Placement, columns: string[]): ("synced" | "broken" | undefined)[] {
  const spans = (nodes: string[] | null, i: number) => {
    const positions = (nodes ?? []).map((node) => columns.indexOf(node)).filter((position) => position >= 0);
    return positions.some((position) => position <= i) && positions.some((position) => position > i);
  };
  return columns.map((_, i) => (spans(volume.isr, i) ? "synced" : spans(volume.replicas, i) ? "broken" : undefined));
}

/**
 * slotLinks returns the lines to the left and to the right of one column. A line between two in-sync
 * replicas is broken where it touches a replica that is not in sync.
 */
export function slotLinks(volume: Placement, columns: string[], column: number): ("synced" | "broken" | "none")[] {
  const links = replicationLinks(volume, columns);
  const behind = volume.replicas?.includes(columns[column]) && !volume.isr?.includes(columns[column]);
  return [links[column - 1], links[column]].map((link) => (link && behind ? "broken" : (link ?? "none")));
}

/** Impact is what the loss of a node would cost now. */
export interface Impact {
  /** quorum is set if the cluster would lose its quorum. */
  quorum: boolean;
  /** down counts the volumes that have no in-sync replica on another node. */
  down: number;
  /** shared counts the volumes on shared disks that the node serves. They move only after it was reset. */
  shared: number;
  /** single counts the volumes that would be left with one in-sync replica. */
  single: number;
  /** primaries counts the volumes that the node serves. */
  primaries: number;
}

/** impactOf returns what the loss of a node would cost now. */
export function impactOf(
  node: Pick<Node, "name">,
  quorum: Pick<Quorum, "online" | "survives">,
  volumes: Partial<Pick<Volume, "primary" | "isr" | "lv" | "health">>[],
): Impact {
  // Any storage node that reaches the disks can serve a shared logical volume.
  const held = volumes.filter((v) => !v.lv && v.isr?.includes(node.name));
  return {
    quorum: quorum.survives === 0 && !!quorum.online?.includes(node.name),
    down: held.filter((v) => v.isr?.length === 1).length,
    shared: volumes.filter((v) => v.lv && v.primary === node.name).length,
    single: held.filter((v) => v.isr?.length === 2).length,
    primaries: volumes.filter((v) => v.primary === node.name && v.health !== "faulted").length,
  };
}
