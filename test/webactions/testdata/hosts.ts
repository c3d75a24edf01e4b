// Checks how the Hosts page finds missing paths. An assertion ends the script with an error.

import assert from "node:assert/strict";
import { loginCommands } from "../../../webui/app/pages/hosts/login";
import { hostRecords, stateOf } from "../../../webui/app/pages/hosts/model";

const disk = (host: string, lost = false) => ({ host, lost, initiator: `iqn.${host}`, target: "iqn.db", volume: "db" });
const sessions = (initiator: string, target: string, ...nodes: string[]) =>
  nodes.map((node) => ({ initiator, target, node, address: "[2001:db8::7]:40000" }));

const records = hostRecords(
  [{ name: "web1" }, { name: "unused" }] as never,
  [disk("web1"), disk("web2"), disk("off"), disk("fenced", true)] as never,
  [
    ...sessions("iqn.web1", "iqn.db", "n1", "n2"),
    ...sessions("iqn.web2", "iqn.db", "n1", "n1", "n3"), // neither a second session nor another node replaces n2
    ...sessions("iqn.esx", "iqn.vm", "n1", "n2"),
    ...sessions("iqn.discovering", "", "n1"),
  ] as never,
  [
    { name: "db", replicas: ["n1", "n2"], luns: ["iqn.db/1"] },
    { name: "vm1", replicas: ["n1", "n2"], luns: ["iqn.vm/1"] },
    { name: "vm2", replicas: ["n3"], luns: ["iqn.vm/2", "iqn.vm/3"] },
    { name: "spare", replicas: ["n4"], luns: null },
  ] as never,
);

const states = records.map((h) => [h.name, stateOf(h.connections, false).tone, ...stateOf(h.connections, false).missing]);
assert.deepEqual(states, [
  ["web1", "ok"],
  ["unused", "off"],
  ["web2", "warn", "n2"],
  ["off", "off"],
  ["fenced", "bad"],
  ["iqn.esx", "warn", "n3"],
]);
assert.deepEqual(records.at(-1)?.connections[0].volumes, ["vm1", "vm2"]);
assert.deepEqual(records[0].addresses, ["[2001:db8::7]"]);
assert.ok(records.every((h) => stateOf(h.connections, true).tone === "unknown"));

// An initiator that an ACL admits is a host before its first login. The ACL adds nothing to a known host.
const allowed = hostRecords(
  [],
  [disk("web1")] as never,
  sessions("iqn.esx", "iqn.db", "n1") as never,
  [{ name: "win1-data", replicas: ["n1"], luns: ["iqn.win/1"] }] as never,
  [
    { iqn: "iqn.win", acl: { initiators: ["iqn.win1", "iqn.web1", "iqn.esx"] } },
    { iqn: "iqn.open", acl: { initiators: null } },
  ] as never,
);
assert.deepEqual(
  allowed.map((h) => [h.name, h.initiator, ...h.connections.flatMap((c) => c.volumes)]),
  [["web1", "iqn.web1"], ["iqn.esx", "iqn.esx"], ["iqn.win1", "iqn.win1", "win1-data"]],
);
assert.equal(stateOf(allowed[2].connections, false).label, "not logged in");

// Any storage node may have to serve a volume on shared disks, although only its primary has a replica.
const [shared] = hostRecords(
  [],
  [],
  sessions("iqn.esx", "iqn.vm", "n1") as never,
  [{ name: "vm", lv: "uuid", replicas: ["n1"], luns: ["iqn.vm/1"] }] as never,
  [],
  [{ name: "n1", roles: ["storage"] }, { name: "n2", roles: ["storage"] }, { name: "n3", roles: ["voter"] }],
);
assert.deepEqual(stateOf(shared.connections, false).missing, ["n2"]);

// The commands for a login set up CHAP if the target requires it.
const login = (target: object) => loginCommands({ iqn: "iqn.x", ...target } as never, "192.0.2.1:3260");
const auth = (target: object) => [...login(target).matchAll(/auth\.(\w+) -v (.*)/g)].map((m) => `${m[1]}=${m[2]}`).join(" ");
assert.equal(auth({ incoming: null }), "");
assert.equal(auth({ incoming: ["a;b"] }), "authmethod=CHAP username='a;b' password=SECRET");
assert.match(auth({ incoming: ["a", "b"], outgoing: "san" }), /username=ACCOUNT .* username_in=san password_in=TARGET_SECRET$/);
assert.match(login({ incoming: ["a"] }), /--login$/);
