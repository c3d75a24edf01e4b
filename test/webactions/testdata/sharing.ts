// Checks that no form gives a volume to a second user by accident, and that a refusal has a way out.

import { check, replies, requests } from "./node";

import assert from "node:assert/strict";
import * as a from "../../../webui/app/actions";
import { defaultReplicas } from "../../../webui/app/actions/fields";
import { send } from "../../../webui/app/data/client";

const filled = (action: a.Action, values: a.Values) => ({ ...a.initialValues(action), ...values });
const invalid = (action: a.Action, values: a.Values) => Object.keys(a.validate(action, filled(action, values)));
const changes = () => requests.filter((r) => !r.startsWith("GET"));

function submit(action: a.Action, values: a.Values): Promise<a.Outcome> {
  requests.length = 0;
  return a.perform(action, filled(action, values), (request, verify) => send(request, undefined, verify));
}

await check("a second target gets write access only on purpose", async () => {
  replies.set("GET /v1/volumes/db", () => [200, { luns: ["iqn.x:demo.disk.db/1"] }]);
  const chosen = { volume: "db", target: "iqn.x:demo.win" };
  for (const given of [{}, { volume: chosen.volume }, { target: chosen.target }]) {
    await assert.rejects(submit(a.createLUN(given), chosen), { code: "conflict" });
    assert.deepEqual(changes(), []);
  }
  for (const values of [{ share: "on" }, { read_only: "on" }, { target: "iqn.x:demo.disk.db" }, { volume: "free" }]) {
    await submit(a.createLUN(), { ...chosen, ...values });
    assert.deepEqual(changes(), ["POST /v1/luns"]);
  }
});

const existing = { host: "win2", existing: "on", volume: "db", initiator: "iqn.x" };

await check("the wizard refuses the volume of a stopped service", () => {
  for (const volume of ["db", "0b5e"]) {
    const context = {
      hosts: [],
      replicas: 2,
      volumes: [{ name: "db", uuid: "0b5e", luns: [] }, { name: "free", uuid: "77aa", luns: [] }],
      services: [{ name: "sql", resources: [{ type: "ip" }, { type: "fs", params: { volume } }] }],
    };
    for (const method of ["token", "script", "target"] as const) {
      assert.deepEqual(invalid(a.giveDisk(method, context as never), existing), ["volume"], method);
      assert.deepEqual(invalid(a.giveDisk(method, context as never), { ...existing, volume: "free" }), [], method);
    }
  }
});

await check("the wizard does not take a target with a similar name for its own", () => {
  for (const lun of ["iqn.x:demo.db/1", "iqn.x:demo.prod.db/1"]) {
    const action = a.giveDisk("target", { hosts: [], replicas: 2, volumes: [{ name: "db", uuid: "1", luns: [lun] }] });
    assert.deepEqual(invalid(action, existing), ["volume"], lun);
  }
});

await check("the wizard names its new target by the IQN, and continues with it after a failure", async () => {
  const [iqn, luns, targets] = ["iqn.x:demo.db", [] as string[], [] as unknown[]];
  const action = a.giveDisk("target", { hosts: [], replicas: 2, volumes: [{ name: "db", uuid: "1", luns }] });
  const run = () =>
    a.perform(action, filled(action, existing), async ({ path, body }) => {
      if (path === "/v1/luns") luns.push(`${iqn}/1`);
      if (path !== "/v1/targets" && targets.push((body as { target: string }).target) === 2) throw new Error("timeout");
      return { iqn } as never;
    });
  await assert.rejects(run());
  assert.deepEqual(invalid(action, existing), []);
  await run();
  assert.deepEqual(targets, [iqn, iqn, iqn]);
});

await check("a volume that is left from an earlier attempt leads to the checkbox for it", async () => {
  replies.set("POST /v1/volumes", () => [409, { error: { code: "exists", message: "", next: "clusteradm volume show db" } }]);
  for (const action of [a.createDatabase(3), a.giveDisk("script", { hosts: [], replicas: 2 })]) {
    const label = action.fields.find((f) => f.name === "existing")?.label ?? "a checkbox";
    await assert.rejects(submit(action, { name: "db", host: "h", size: "1G", ip: "192.0.2.5/24" }), {
      code: "exists",
      next: new RegExp(label),
    });
  }
});

await check("a default without redundancy is never hidden", () => {
  for (const initial of [1, 2, 3]) {
    for (const action of [a.createDatabase(initial), a.giveDisk("token", { hosts: [], replicas: initial })]) {
      const replicas = action.fields.find((f) => f.name === "replicas");
      assert.equal(replicas?.advanced, replicas?.initial !== "1", `${action.title} with ${initial} replicas`);
    }
  }
});

await check("every form has the same default number of replicas, even while a node is away", () => {
  const defaults = (configured: number, ...states: string[]) => {
    const replicas = defaultReplicas(configured, states.map((state) => ({ state, roles: ["storage"] })) as never);
    const forms = [a.createVolume(replicas), a.createDatabase(replicas), a.giveDisk("token", { hosts: [], replicas })];
    return forms.map((form) => /--replicas (\d)/.exec(a.commandLine(form, a.initialValues(form)))?.[1]).join();
  };
  assert.equal(defaults(0, "online", "online", "online"), "2,2,2");
  assert.equal(defaults(0, "online", "online", "joining"), "2,2,2");
  assert.equal(defaults(0, "online", "fenced"), "2,2,2");
  assert.equal(defaults(0, "online", "left"), "1,1,1");
  assert.equal(defaults(3, "online", "online", "online"), "3,3,3");
  assert.equal(defaults(1, "online", "online", "online"), "1,1,1");
});

await check("the wizard leaves a volume to the host whose token names it", () => {
  const context = { hosts: [{ name: "pve1", restricted: true, volumes: ["db"] }], replicas: 2 } as never;
  for (const method of ["token", "script", "target"] as const) {
    assert.deepEqual(invalid(a.giveDisk(method, context), existing), ["volume"], method);
    assert.deepEqual(invalid(a.giveDisk(method, context), { ...existing, host: "pve1" }), method === "target" ? ["volume"] : [], method);
  }
});

await check("a service does not get a volume that is in use", async () => {
  replies.set("GET /v1/volumes/db", () => [200, { luns: ["iqn.x:demo.disks/1"] }]);
  const common = { existing: "on", unit: "nginx", directory: "/srv", ip: "192.0.2.5/24" };
  for (const action of [a.createService(), a.createDatabase()]) {
    await assert.rejects(submit(action, { ...common, name: "db", volume: "db" }), { code: "conflict" });
    assert.deepEqual(changes(), []);
    await submit(action, { ...common, name: "free", volume: "free" });
    assert.deepEqual(changes(), ["POST /v1/services"]);
  }
});
await check("the wizard gives several initiators one disk only on purpose", () => {
  const action = a.giveDisk("target", { hosts: [], replicas: 2 });
  const two = { ...existing, initiator: "iqn.x\niqn.y" };
  assert.deepEqual(invalid(action, two), ["initiator"]);
  assert.deepEqual(invalid(action, { ...two, shared: "on" }), []);
  assert.deepEqual(invalid(action, { ...two, shared: "on", address: "vms" }), ["address"]);
});

await check("a new LUN comes with the floating address, or with the portals that can serve it", async () => {
  const iqn = "iqn.x:demo.db";
  const urls = ["192.0.2.60", "192.0.2.1"].map((address) => `iscsi://${address}:3260/${iqn}/1`);
  for (const [addresses, portals, device] of [
    [["192.0.2.60/24"], "192.0.2.60:3260", "scsi-36"],
    [[], "192.0.2.1:3260", "dm-uuid-mpath-36"],
  ] as const) {
    const lun = { target: iqn, lun: 1, volume: "db", wwid: "36", urls: urls.slice(1 - addresses.length) };
    const target = { iqn, addresses, luns: [lun], portals: ["192.0.2.1:3260,1", "192.0.2.3:3260,3"] };
    for (const action of [a.giveDisk("target", { hosts: [], replicas: 2 }), a.createLUN({ target: iqn })]) {
      const { outputs = [] } = await a.perform(action, filled(action, { ...existing, share: "on" }), async ({ path }) =>
        (path === "/v1/luns" ? lun : target) as never);
      assert.equal(outputs[0].text, portals);
      assert.ok(outputs[2].text.includes(`sendtargets -p ${portals}`) && outputs[2].text.endsWith(device));
    }
  }
});
