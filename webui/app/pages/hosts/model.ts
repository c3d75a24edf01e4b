// Combines tokens, disks, sessions and ACLs into one record for each host, with the paths that it should have.

import type { Disk, Host, Session, Target, Volume } from "../../api.gen";
import type { Tone } from "../../components/status";
import { type NodeRoles, pathNodes, targetOf } from "../../topology/model";

/** Connection is the use of one target by one host. */
export interface Connection {
  target: string;
  volumes: string[];
  /** disk is set if the volume was attached with "disk attach". */
  disk?: Disk;
  /** expected lists the nodes that may have to serve one of the volumes. */
  expected: string[];
  /** connected lists the nodes on which the host has a session. */
  connected: string[];
}

/** HostRecord is a machine that uses the storage or may use it. */
export interface HostRecord {
  /** name is the name under which the cluster knows the host, or otherwise its initiator name. */
  name: string;
  initiator?: string;
  token?: Host;
  addresses: string[];
  connections: Connection[];
}

function add<T>(list: T[], ...items: T[]): void {
  for (const item of items) if (!list.includes(item)) list.push(item);
}

function entry<T>(map: Map<string, T>, key: string, create: () => T): T {
  if (!map.has(key)) map.set(key, create());
  return map.get(key) as T;
}

/** hostRecords returns the hosts. Its time is proportional to the length of the lists. */
export function hostRecords(
  tokens: Host[],
  disks: Disk[],
  sessions: Session[],
  volumes: Volume[],
  acls: Pick<Target, "iqn" | "acl">[] = [],
  nodes: NodeRoles[] = [],
): HostRecord[] {
  const targets = new Map<string, Pick<Connection, "volumes" | "expected">>();
  const target = (iqn: string) => entry(targets, iqn, () => ({ volumes: [], expected: [] }));
  for (const volume of volumes) {
    for (const iqn of new Set(volume.luns?.map(targetOf))) {
      target(iqn).volumes.push(volume.name);
      add(target(iqn).expected, ...pathNodes(volume, nodes));
    }
  }

  const hosts = new Map<string, HostRecord>();
  const host = (name: string) => entry(hosts, name, () => ({ name, addresses: [], connections: [] }));
  const connections = new Map<string, Connection>();
  const connection = (h: HostRecord, iqn: string) =>
    entry(connections, `${iqn} ${h.name}`, () => {
      const created = { target: iqn, ...target(iqn), connected: [] };
      h.connections.push(created);
      return created;
    });

  const names = new Map(disks.map((disk) => [disk.initiator, disk.host]));
  for (const token of tokens) host(token.name).token = token;
  for (const disk of disks) {
    host(disk.host).initiator = disk.initiator;
    connection(host(disk.host), disk.target).disk = disk;
  }
  for (const session of sessions.filter((s) => s.target)) {
    const h = host(names.get(session.initiator) ?? session.initiator);
    h.initiator = session.initiator;
    add(h.addresses, session.address.replace(/:\d+$/, ""));
    add(connection(h, session.target).connected, session.node);
  }
  // An ACL is the only record of an initiator that has no disk and is not logged in.
  const known = new Set([...names.keys(), ...[...hosts.values()].map((h) => h.initiator)]);
  for (const { iqn, acl } of acls) {
    for (const initiator of (acl.initiators ?? []).filter((name) => !known.has(name))) {
      host(initiator).initiator = initiator;
      connection(host(initiator), iqn);
    }
  }
  return [...hosts.values()];
}

/** missingPaths returns the expected nodes on which the host has no session. */
export function missingPaths(c: Pick<Connection, "expected" | "connected">): string[] {
  return c.expected.filter((node) => !c.connected.includes(node));
}

/** HostState summarizes the connections of a host. A lower rank needs more attention. */
export interface HostState {
  label: string;
  tone: Tone;
  rank: number;
  missing: string[];
}

/** stateOf returns the state of a host's connections. Without quorum, the sessions are not known. */
export function stateOf(connections: Connection[], stale: boolean): HostState {
  const missing = [...new Set(connections.flatMap(missingPaths))].sort();
  if (stale) return { label: "unknown", tone: "unknown", rank: 2, missing: [] };
  if (connections.length === 0) return { label: "no disks", tone: "off", rank: 4, missing };
  if (connections.some((c) => c.disk?.lost)) return { label: "fenced", tone: "bad", rank: 0, missing: [] };
  if (connections.every((c) => c.connected.length === 0))
    return { label: "not logged in", tone: "off", rank: 2, missing: [] };
  return missing.length > 0
    ? { label: "paths missing", tone: "warn", rank: 1, missing }
    : { label: "connected", tone: "ok", rank: 3, missing };
}
