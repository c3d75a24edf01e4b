// Checks that an action changes nothing if its object was replaced while the dialog was open.

import { check, pass, replies, requests } from "./node";

import assert from "node:assert/strict";
import * as a from "../../../webui/app/actions";
import { passwordPrompt, send } from "../../../webui/app/data/client";

function submit(action: a.Action): Promise<unknown> {
  requests.length = 0;
  const values = { ...a.initialValues(action), confirm: action.confirm?.word ?? "" };
  return a.perform(action, values, (request, verify) => send(request, values.confirm, verify));
}
const changes = () => requests.filter((r) => !r.startsWith("GET"));

const volume = { name: "db", uuid: "old", size: 1 << 20 };
const session = { node: "n1", tsih: 1, initiator: "iqn.a", since: "2027-01-01T00:00:00Z" };
const target = { iqn: "t", tid: 1, luns: [{ lun: 1, volume: "db" }] };
const ofVolumes = [a.resizeVolume, a.renameVolume, a.labelVolume, a.limitVolume, a.setVolumeCache, a.scrubVolume, a.verifyVolume];
ofVolumes.push(a.handoverVolume, a.forcePromote, a.deleteVolume, a.addReplica, a.replaceReplica as never, a.removeReplica as never);

const cases: [make: (...args: never[]) => a.Action, path: string, seen: object, change: object][] = [
  ...ofVolumes.map((make): (typeof cases)[0] => [make, "/v1/volumes/db", volume, { uuid: "new" }]),
  [a.removeSnapshot, "/v1/snapshots/db/1", { volume: "db", name: "old", id: "1" }, { id: "2" }],
  [a.closeSession, "/v1/sessions", session, { since: "2027-01-01T00:05:00Z" }],
  [a.deleteTarget, "/v1/targets/t", target, { tid: 2 }],
  [a.deleteTarget, "/v1/targets/t", target, { luns: [{ lun: 1, volume: "other" }] }],
  [a.fenceNode, "/v1/nodes/n2", { name: "n2", incarnation: 3 }, { incarnation: 4 }],
  [a.releaseService, "/v1/services/web", { name: "web", node: "n2", run: 7 }, { run: 8 }],
  [a.growFilesystem, "/v1/managed-filesystems/fs", { name: "fs", device: "/dev/a" }, { device: "/dev/b" }],
  [a.removeFilesystem, "/v1/managed-filesystems/fs", { name: "fs", device: "/dev/a" }, { device: "/dev/b" }],
];
for (const [make, path, seen, change] of cases) {
  await check(make.name, async () => {
    const serve = (now: object) => replies.set(`GET ${path}`, () => [200, path === "/v1/sessions" ? { items: [now] } : now]);
    serve({ ...seen, ...change });
    await assert.rejects(submit(make(seen as never, "n1" as never)), { code: "conflict" });
    assert.deepEqual(changes(), []);
    serve(seen);
    await submit(make(seen as never, "n1" as never));
    assert.notDeepEqual(changes(), []);
  });
}

await check("the object is replaced during the prompt for the password", async () => {
  replies.set("GET /v1/volumes/db", () => [200, volume]);
  replies.set("DELETE /v1/volumes/db", () => [403, { error: { code: "denied", reason: "password_required", message: "" } }]);
  const refused = assert.rejects(submit(a.deleteVolume(volume)), { code: "conflict" });
  await pass(50);
  replies.set("GET /v1/volumes/db", () => [200, { ...volume, uuid: "new" }]);
  passwordPrompt.value?.(true);
  await refused;
  assert.equal(changes().length, 1);
});
