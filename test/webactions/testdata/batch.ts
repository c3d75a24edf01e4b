// Checks the removal of several objects after one confirmation.

import assert from "node:assert/strict";
import * as a from "../../../webui/app/actions";

const volumes = ["a", "b", "c"].map((name) => ({ name, uuid: name }));
const sent: string[] = [];

/** run performs an action on a server that answers with reply, and records the changes with their confirmations. */
function run(action: a.Action, reply: (path: string) => object): Promise<a.Outcome> {
  sent.length = 0;
  return a.perform(action, { confirm: action.confirm?.word ?? "" }, async ({ method, path, confirm }, verify) => {
    const changed = await verify?.();
    if (changed) throw new Error(changed);
    if (method === "GET" && path.startsWith("/v1/volumes/")) return { uuid: path.slice(-1), ...reply(`GET ${path}`) } as never;
    if (method !== "GET") sent.push(`${path} ${confirm}`);
    return reply(path) as never;
  });
}
const failing = (path: string, code: string) => (requested: string) => {
  if (requested === path) throw Object.assign(new Error(`the server says ${code}`), { code });
  return {};
};

// One confirmation lists every object, and each request confirms only its own.
const all = a.deleteVolumes(volumes);
assert.deepEqual([all.confirm?.word, all.confirm?.items], ["3 volumes", ["a", "b", "c"]]);
assert.deepEqual(Object.keys(a.validate(all, { confirm: "a" })), ["confirm"]);
assert.deepEqual(await run(all, () => ({})), { message: "3 volumes were deleted.", warning: undefined, failures: undefined });
assert.deepEqual(sent, ["/v1/volumes/a a", "/v1/volumes/b b", "/v1/volumes/c c"]);

// A refusal concerns one object, and the loss of the node or of quorum concerns all the rest.
const refused = await run(a.deleteVolumes(volumes), failing("/v1/volumes/a", "conflict"));
assert.deepEqual([refused.message, refused.failures], ["2 of 3 volumes were deleted.", [{ name: "a", cause: "the server says conflict" }]]);
const stopped = await run(a.deleteVolumes(volumes), failing("/v1/volumes/b", "no_quorum"));
assert.deepEqual([stopped.message, stopped.failures?.map((f) => f.name), sent.length], ["1 of 3 volumes was deleted.", ["b", "c"], 2]);

// A volume that has taken the name of a selected one stays.
const replaced = await run(a.deleteVolumes(volumes), (path) => (path === "GET /v1/volumes/b" ? { uuid: "new" } : {}));
assert.deepEqual([replaced.failures?.map((f) => f.name), sent.length], [["b"], 2]);

// Backups go from the end of their chain, and a job that fails later counts as a failure.
const chain = [{ id: "1" }, { id: "3", parent: "2" }, { id: "2", parent: "1" }].map((b) => ({ ...b, repository: "nas" }));
const jobs = await run(a.removeBackups(chain), (path) =>
  path === "/v1/backup-jobs/j" ? { state: "failed", why: "access denied" } : { id: "j", state: path.includes("/1/") ? "running" : "done" },
);
assert.deepEqual(sent.map((request) => request.at(-1)), ["3", "2", "1"]);
assert.deepEqual(jobs.failures, [{ name: "1", cause: "access denied" }]);
