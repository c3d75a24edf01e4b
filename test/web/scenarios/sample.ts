// A cluster with something to show on each page.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { connect } from "node:net";
import { join } from "node:path";
import type { Node, Status } from "../../../webui/app/api.gen";
import { adm, originOf, patience, request, setup, shell, until } from "./harness";

const initScript = `#!/bin/sh
running=$(dirname "$0")/service-running
case $1 in
start) touch "$running" ;;
stop) rm -f "$running" ;;
status) [ -e "$running" ] || exit 3 ;;
esac
`;

/** attachNewHost creates a host with a token, and connects it to its volumes. */
export async function attachNewHost(host: string, iopsByVolume: Record<string, number>, uneven = false): Promise<void> {
  const volumes = Object.keys(iopsByVolume).map((volume) => `--volume ${volume}`);
  await shell(`clusteradm --timeout 2m host token create ${host} ${host}.token ${volumes.join(" ")}`);
  for (const [volume, iops] of Object.entries(iopsByVolume)) {
    await request({ kind: "attach", token: join(setup.artifacts, `${host}.token`), volume, iops, uneven });
  }
}

/** degrade adds a LUN without redundancy and a refused login, and then cuts the power of n3. */
export async function degrade(): Promise<void> {
  await addWeakSpots();
  await loseNode();
}

/** addWeakSpots creates the volume scratch with its only replica on n3, and a refused login. */
export async function addWeakSpots(): Promise<void> {
  const target = await shell("clusteradm --timeout 2m target create backup -o name");
  await adm(`lun create scratch --target ${target} --size 20G --replicas 1 --node n3`);
  await refuseLogin("iqn.1998-01.com.vmware:esx2", target);
}

/** loseNode cuts the power of n3 and waits for its eviction. */
export async function loseNode(): Promise<void> {
  await request({ kind: "kill", node: "n3" });
  await until("n3 is evicted", async () => /lost|fenced/.test((await adm<Node>("node show n3")).state));
}

/** allInSync waits until every node is online and every replica is in sync. */
export async function allInSync(): Promise<void> {
  await until("all replicas are in sync", async () => {
    const { nodes, volumes } = await adm<Status>("status");
    return nodes?.every((n) => n.state === "online") && volumes?.every((v) => v.isr?.length === v.replicas?.length);
  });
}

/** createSample fills the cluster. The hosts keep doing I/O. */
export async function createSample(): Promise<void> {
  const script = join(setup.artifacts, "reports");
  await writeFile(script, initScript, { mode: 0o755 });
  const target = await shell(`
    adm() { clusteradm --timeout 2m "$@" >&2; }
    adm volume create orders-db --size 8G --replicas 3 --node n3 --integrity
    adm volume create orders-wal --size 1G --replicas 3 --node n1
    adm volume create web-assets --size 2G --replicas 3 --node n2
    adm volume create mail --size 4G --replicas 3 --node n3
    adm volume create old-wiki --size 1G --replicas 2
    adm volume delete old-wiki --yes
    adm volume label orders-db app=orders tier=gold
    for n in 1 2 3; do adm node label n$n rack=r$n; done
    target=$(clusteradm --timeout 2m target create vmware --alias 'ESXi datastores' -o name)
    adm acl add $target iqn.1998-01.com.vmware:esx1
    adm lun create datastore1 --target $target --size 6G --replicas 3 --node n1
    adm schedule add scrub monthly-scrub --when monthly --rate 50M
    adm service add reports --script ${script}
    adm volume handover web-assets
    echo $target`);
  await attachNewHost("db1", { "orders-db": 60, "orders-wal": 15 }, true);
  await attachNewHost("web1", { "web-assets": 20 }, true);
  await attachNewHost("mx1", { mail: 5 }, true);
  for (const { name } of setup.nodes) {
    const login = { kind: "login", node: name, initiator: "iqn.1998-01.com.vmware:esx1", target } as const;
    await until(`esx1 is logged in to ${name}`, () => request(login).then(() => true));
  }
  await allInSync();
}

/**
 * refuseLogin makes an initiator try to log in to a target that does not allow it. It builds the login
 * request itself (RFC 7143 11.12), because the project's initiator sends only valid names.
 */
export async function refuseLogin(initiator: string, target: string): Promise<void> {
  const text = Buffer.from(`InitiatorName=${initiator}\0TargetName=${target}\0SessionType=Normal\0AuthMethod=None\0`);
  const pdu = Buffer.alloc(48 + 4 * Math.ceil(text.length / 4));
  pdu.set([0x43, 0x81]); // an immediate login request that leaves the security stage
  pdu.writeUIntBE(text.length, 5, 3);
  pdu[8] = 0x80; // the type of the ISID
  text.copy(pdu, 48);
  // Until the storage worker has applied a new target, it refuses the login for another reason.
  await until("the target refuses the initiator", async () => {
    const socket = connect(3260, new URL(originOf("n1")).hostname);
    socket.write(pdu);
    const [response] = await once(socket, "data", { signal: AbortSignal.timeout(patience) }).finally(() =>
      socket.destroy(),
    );
    assert.equal(response.readUInt16BE(36), 0x0202, "the status must be an authorization failure");
    return true;
  });
}
