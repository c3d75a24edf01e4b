// Checks what actions do with invalid input and after a failure. An assertion ends the script with an error.

import assert from "node:assert/strict";
import * as a from "../../../webui/app/actions";
import { checkSize, parseSize, sizeText } from "../../../webui/app/actions/parse";

function invalidFields(action: a.Action, values: a.Values): string[] {
  return Object.keys(a.validate(action, { ...a.initialValues(action), ...values }));
}

assert.deepEqual(invalidFields(a.createVolume(), { name: " " }), ["name", "size"]);
for (const size of ["10", "10GB", "1,5G", "-1G", "0G", "0.0001K", "1e3G", "8P", "G", "1.G"]) {
  assert.deepEqual(invalidFields(a.createVolume(), { name: "v", size }), ["size"], size);
}
const sizeFaults = { "0": /zero/, "0.0G": /zero/, "-5G": /negative/, "8P": /too large/, "99999999999T": /too large/, "10GB": /binary unit/, "0.0001K": /fractions/ };
for (const [size, message] of Object.entries(sizeFaults)) assert.match(checkSize(size) ?? "", message, size);
for (const bytes of [512, 1024, 4608, 3 * 2 ** 29, 2 ** 40 + 512, 2 ** 50]) assert.equal(parseSize(sizeText(bytes)), bytes);
for (const initiator of ["web1", "ALL", "192.0.2", "192.0.2.256", "192.0.2.01", "192.0.2.1/33", "192.0.2.1/", "::1::", "fe80::1%eth0", ","]) {
  assert.deepEqual(invalidFields(a.allowInitiator({ target: "t" }), { initiator }), ["initiator"], initiator);
}
assert.deepEqual(invalidFields(a.createLUN({ volume: "v", target: "t" }), { lun: "010" }), ["lun"]);
assert.deepEqual(invalidFields(a.addNode(), { ttl: "7d" }), ["ttl"]);
assert.deepEqual(invalidFields(a.createService(), { name: "s", kind: "none" }), ["kind"]);
for (const params of ["ip", "ip=a\nip=b", "password=x"]) {
  assert.deepEqual(invalidFields(a.setFenceDevice(), { name: "d", agent: "f", params }), ["params"], params);
}
for (const confirm of ["", "yes", "Absolutely"]) {
  assert.deepEqual(invalidFields(a.confirmFence({ node: "n3", epoch: 8 }), { reason: "reset", confirm }), ["confirm"], confirm);
}

// After a failure, an action skips the finished steps and repeats the failed step with the same ID.
const database = a.createDatabase();
const values = { ...a.initialValues(database), name: "db", size: "1G", ip: "192.0.2.50/24" };
const sent: a.Request[] = [];
const failService: a.Send = async (request) => {
  if (sent.push(request) === 3) throw new Error("timeout");
  return {} as never;
};
await assert.rejects(a.perform(database, values, failService), /volume db was created/);
await a.perform(database, values, failService);
assert.deepEqual(
  sent.map((r) => r.path),
  ["/v1/service-check", "/v1/volumes", "/v1/services", "/v1/services"],
);
assert.deepEqual(sent[2], sent[3]);

// A database that cannot be added leaves no volume behind.
const tried: string[] = [];
const refuse: a.Send = async (request) => {
  tried.push(request.path);
  throw new Error("n2 is missing mariadb-server");
};
await assert.rejects(a.perform(a.createDatabase(), values, refuse), /mariadb-server$/);
assert.deepEqual(tried, ["/v1/service-check"]);

// The dialog of a fence states what the loss of the node costs.
const fenceWarning = (cost?: string) => a.fenceNode({ name: "n2", incarnation: 1 }, cost).confirm?.warning ?? "";
assert.match(fenceWarning("The cluster loses quorum and stops."), /is stopped\. The cluster loses quorum and stops\.$/);
assert.match(fenceWarning(), /is stopped\.$/);

// The token that the user downloads has the key of the request, and a host keeps a valid token.
const wizard = async (hosts: a.DiskContext["hosts"]) => {
  const action = a.giveDisk("token", { hosts, replicas: 2 });
  const requests: a.Request[] = [];
  const record: a.Send = async (request) => ({ number: requests.push(request) }) as never;
  return { requests, ...(await a.perform(action, { ...a.initialValues(action), host: "web1", size: "1G" }, record)) };
};
const { createPublicKey } = await import("node:crypto");
const fresh = await wizard([]);
const publicKey = createPublicKey(JSON.parse(fresh.outputs?.[0].text ?? "").key).export({ type: "spki", format: "der" });
const { csr } = fresh.requests[1].body as { csr: string };
assert.ok(Buffer.from(csr.replace(/-----.*-----/g, ""), "base64").includes(publicKey));
assert.doesNotMatch(JSON.stringify(fresh.requests), /PRIVATE KEY/);
const known = await wizard([{ name: "web1", restricted: true, credential: { state: "valid" } }] as never);
assert.deepEqual(
  known.requests.map((r) => r.path),
  ["/v1/volumes", "/v1/hosts/web1"],
);

// The wizard refuses a volume that others use, and a node as the host of a token, before it changes anything.
const inUse: a.DiskContext = {
  hosts: [],
  replicas: 2,
  nodes: ["n2"],
  volumes: [{ name: "gfs", luns: ["iqn.x:demo.disks/1"] }, { name: "own", luns: ["iqn.x:disk.own/1"] }, { name: "free", luns: [] }],
  disks: [{ volume: "own", host: "web1", target: "iqn.x:disk.own" }],
};
for (const method of ["token", "script", "target"] as const) {
  const refused = (host: string, volume: string) =>
    invalidFields(a.giveDisk(method, inUse), { host, volume, existing: "on", initiator: "iqn.x" });
  assert.deepEqual([refused("web2", "gfs"), refused("web2", "own"), refused("web2", "free")], [["volume"], ["volume"], []], method);
  assert.deepEqual(refused("web1", "own"), method === "target" ? ["volume"] : [], method);
}
assert.deepEqual(invalidFields(a.giveDisk("token", inUse), { host: "n2", size: "1G" }), ["host"]);

// An evacuation that cannot finish says so.
const evacuate = (...moves: object[]) => a.perform(a.evacuateNode({ name: "n3" }), {}, async () => ({ moves }) as never);
const blocked = await evacuate({ volume: "logs", state: "pending" }, { volume: "db", state: "blocked", reason: "no free node" });
assert.match(blocked.warning ?? "", /db.*no free node/);
assert.equal((await evacuate({ volume: "logs", state: "pending" })).warning, undefined);

// The API does not return the secret options of a fence device, so an edit drops those that are not entered again.
const pdu = { name: "pdu", agent: "fence_apc_snmp", params: { ip: "192.0.2.9" } };
assert.match(a.setFenceDevice({ ...pdu, has_secrets: true } as never).confirm?.warning ?? "", /secret options/);
assert.equal(a.setFenceDevice(pdu as never).confirm, undefined);

// Release 0.2.0 stored a password inside an option in cleartext, and the API masks it.
const masked = a.setFenceDevice({ ...pdu, params: { url: "https://admin:***@pdu.example" } } as never);
assert.deepEqual(invalidFields(masked, {}), ["params"]);

// A database is checked again if the form is about to create another volume.
const renamed = a.createDatabase();
const paths: string[] = [];
const refuseService: a.Send = async ({ path }) => {
  if (paths.push(path) > 1 && path !== "/v1/volumes") throw new Error("refused");
  return {} as never;
};
await assert.rejects(a.perform(renamed, values, refuseService));
await assert.rejects(a.perform(renamed, { ...values, name: "db2" }, refuseService));
assert.deepEqual(paths, ["/v1/service-check", "/v1/volumes", "/v1/services", "/v1/service-check"]);

// Any storage node can take a volume on shared disks, although the volume has no second replica.
const sharedVolume = { name: "db", uuid: "u", lv: "lv", primary: "n1", isr: ["n1"] };
const handover = a.handoverVolume(sharedVolume as never);
assert.deepEqual(
  ["n1", "n2"].map((name) => handover.fields[0].source?.option({ name, state: "online", roles: ["storage"] } as never)?.value),
  [undefined, "n2"],
);
assert.deepEqual(a.visibleFields(handover, { to: "n2" }), [handover.fields[0], handover.fields[2]]);

// An unmount is permanent, and its dialog says so.
assert.match(a.unmountFilesystem({ name: "shared" }, "n1").description, /n1 leaves .* host list.* after a reboot/);

// An edit sends only what the user has changed, and nothing at all without a change.
const edit = a.editReceiver({ name: "chat", type: "webhook", format: "slack", min_severity: "degraded", delay_ns: 30e9 } as never);
const edits: unknown[] = [];
const recordEdit: a.Send = async ({ body }) => (edits.push(body), { changed: true }) as never;
assert.match((await a.perform(edit, a.initialValues(edit), recordEdit)).message, /is unchanged/);
assert.match((await a.perform(edit, { ...a.initialValues(edit), format: "text" }, recordEdit)).message, /was changed/);
assert.deepEqual(edits, [{ format: "text" }]);

// A schedule that is meant for some volumes never covers all of them because none is selected.
assert.deepEqual(invalidFields(a.scheduleSnapshots(), { name: "s", covers: "volumes" }), ["volumes"]);

// An edit shows the settings that limit or block the change, instead of collapsing them.
const collapsed = (action: a.Action) => action.fields.filter((f) => f.advanced).map((f) => f.name);
const ofTenant = { name: "s", job: "snapshot", when: "daily", time_zone: "UTC", snapshot: { selector: "a=b", tenant: "-" } };
assert.ok(!collapsed(a.editSchedule(ofTenant as never)).includes("tenant"));
assert.deepEqual(collapsed(edit), []);

// The server refuses to adopt a set-aside replica under the name of its volume.
const setAside = a.adoptVolume({ name: "db", uuid: "164fb6f2-ca40", set_aside: {} as never });
assert.deepEqual([a.initialValues(setAside).as, invalidFields(setAside, { as: "" })], ["db-164fb6f2", ["as"]]);

// A refused login gets only the kinds of entries that its ACL checks.
for (const [acl, want] of [
  [{}, ["iqn.a"]],
  [{ addresses: ["10.0.0.0/8"] }, ["192.0.2.7"]],
  [{ addresses: ["192.0.2.0/24"] }, []],
  [{ addresses: ["192.0.2.0/24"], closed: true }, ["iqn.a"]],
  [{ initiators: ["iqn.a"], closed: true }, ["192.0.2.7"]],
  [{ initiators: ["iqn.b"], addresses: ["10.0.0.0/8", "::/0"] }, ["iqn.a", "192.0.2.7"]],
  [{ open: true }, []],
]) {
  assert.deepEqual(a.missingEntries(acl as never, { initiator: "iqn.a", address: "192.0.2.7" } as never), want);
}

// The wizard limits the new token of a host whose previous token was not limited.
const unrestricted = { hosts: [{ name: "web1" }], replicas: 1, disks: [{ host: "web1", volume: "www" }] };
const newToken = a.giveDisk("token", unrestricted as never);
assert.deepEqual(newToken.commands({ ...a.initialValues(newToken), host: "web1", existing: "on", volume: "db" }), [
  "host token create web1 web1.token --volume www --volume db".split(" "),
]);
