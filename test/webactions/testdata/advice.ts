// Checks that the form for a suggested action stands for the suggested command. An assertion ends the script with an error.
// The output has the commands whose forms ask for a typed confirmation.

import assert from "node:assert/strict";
import * as act from "../../../webui/app/actions";
import { actionsOf, forms, remedyFor } from "../../../webui/app/actions/advice";

const documents: Record<string, object> = {
  "/v1/fence": { items: [] },
  "/v1/fence/history": { items: [{ node: "n3", epoch: 9 }, { node: "n2", epoch: 8 }] },
  "/v1/credentials": { items: [{ id: "c1" }] },
  "/v1/recovery/db": {
    volume: "db",
    items: [
      { from: "n2", kind: "replica", step: "promote" },
      { from: "0b5e", kind: "spare copy", step: "exchange", copy_step: "adopt" },
      { from: "7c1d", kind: "spare copy", step: "undelete" },
    ],
  },
  "/v1/snapshots/db/old": { volume: "db", name: "old", id: "1" },
};
const get = async (url: string) =>
  (documents[url.split("?")[0]] ?? { name: decodeURIComponent(url.split("/")[3]), primary: "n1", isr: ["n1", "n2"], replicas: [], hosts: [] }) as never;
const zone = `--time-zone ${Intl.DateTimeFormat().resolvedOptions().timeZone}`;

// Each case has an action's name, operands and flags, and the arguments of the form's command.
const cases: [string, string[], Record<string, string>, string][] = [
  ["acl remove", ["t", "iqn.x;y"], {}, "t 'iqn.x;y'"],
  ["backup create", ["nas", "db"], {}, "nas db"],
  ["backup restore", ["nas", "b1", "db"], { "in-place": "true", replicas: "2" }, "nas b1 db --in-place --replicas 2"],
  ["backup restore", ["nas", "b1", "NODE"], { "skip-damaged": "true" }, "nas b1 NAME --skip-damaged"],
  ["cluster rebalance", [], {}, "--no-wait"],
  ["credential renew", ["c1"], {}, "c1 --valid 1y"],
  ["disk detach", ["db"], { host: "h" }, "db --host h"],
  ["fence unfence", ["n2"], {}, "n2"],
  ["fence_manual", ["n2"], {}, "n2 --reason REASON"],
  ["fs grow", ["f"], { size: "1073741824" }, "f --size 1G"],
  ["fs host add", ["f", "n2"], {}, "f n2"],
  ["fs host remove", ["f", "n2"], {}, "f n2"],
  ["fs remove", ["f"], {}, "f"],
  ["fs resume", ["f"], {}, "f"],
  ["node evacuate", ["n2"], {}, "n2 --no-wait"],
  ["node remove", ["n2"], {}, "n2"],
  ["node replace", ["n2"], { "give-up": "a,b" }, "n2 --give-up a,b"],
  ["node standby", ["n2"], { off: "true" }, "n2 --off"],
  ["node undrain", ["n2"], {}, "n2"],
  ["notify test", ["ops"], {}, "ops"],
  ["portal rm", ["n2", "192.0.2.1:3260"], {}, "n2 192.0.2.1:3260"],
  ["schedule add backup", ["s"], { when: "daily", repository: "nas", volume: "db" }, `s --when daily ${zone} --repository nas --volume db --keep 14 --full-every 14`],
  ["schedule add snapshot", ["s"], { when: "daily", volume: "db" }, `s --when daily ${zone} --volume db --keep 24`],
  ["schedule run", ["s"], {}, "s"],
  ["schedule stop", ["s"], {}, "s"],
  ["service freeze", ["s"], { off: "true" }, "s --off"],
  ["service move", ["s", "n2"], {}, "s n2"],
  ["service restart", ["s"], {}, "s"],
  ["service start", ["s"], {}, "s"],
  ["service stop", ["s"], {}, "s"],
  ["service unlock", [], {}, ""],
  ["share edit", ["hr"], { convert: "true" }, "hr --convert"],
  ["snapshot quota", ["db", "3G"], {}, "db 3G"],
  ["snapshot remove", ["db", "old"], {}, "db old"],
  ["token create", [], { roles: "witness" }, "--uses 1 --ttl 1h --roles witness"],
  ["volume accept", ["db"], {}, "db"],
  ["volume delete", ["a/b"], {}, "a/b"],
  ["volume handover", ["db"], { to: "n2", stay: "true" }, "db --to n2 --stay"],
  ["volume handover", ["db"], { to: "NODE" }, "db"],
  ["volume min-in-sync", ["db"], { replicas: "1" }, "db --replicas 1"],
  ["volume recover", ["db"], { from: "0b5e" }, "db --from 0b5e --confirm db"],
  ["volume replica add", ["db", "n3"], {}, "db n3"],
  ["volume replica remove", ["db", "n2"], {}, "db n2"],
  ["volume replica replace", ["db", "n2", "n3"], {}, "db n2 n3"],
  ["volume resize", ["db"], { size: "512M" }, "db --size 512M"],
  ["volume verify", ["db"], { from: "NODE" }, "db --from FROM"],
  ["volume verify", ["db"], { accept: "current" }, "db --accept current"],
];
assert.deepEqual([...new Set(cases.map(([name]) => name))], Object.keys(forms));
const confirmed: string[] = [];
for (const [name, args, flags, want] of cases) {
  const form = await remedyFor({ name, args, flags, placeholders: ["NODE"] })?.build({ act, get });
  assert.ok(form, name);
  const command = act.commandLine(form, act.initialValues(form));
  assert.equal(command, `clusteradm ${name} ${want}`.trim());
  if (form.confirm) confirmed.push(command);
}
console.log(JSON.stringify(confirmed));

// The source of a recovery selects its form.
for (const [flags, want] of [
  [{ from: "n2" }, "volume force-promote db --node n2 --reason REASON --confirm db"],
  [{ from: "0b5e", as: "db-0b5e" }, "volume adopt 0b5e --as db-0b5e"],
  [{ from: "NODE" }, "volume verify db --from FROM"],
  [{ from: "7c1d" }, "volume undelete 7c1d"],
  [{ from: "nas/b1", replicas: "2" }, "backup restore nas b1 db --in-place --replicas 2"],
] as [Record<string, string>, string][]) {
  const form = await remedyFor({ name: "volume recover", args: ["db"], flags, placeholders: ["NODE"] })?.build({ act, get });
  assert.ok(form, want);
  assert.equal(act.commandLine(form, act.initialValues(form)), `clusteradm ${want}`);
}

// A problem without a command can still have a button.
assert.deepEqual(actionsOf({ code: "volume.single-replica", name: "db" } as never), [{ name: "volume replica add", args: ["db"] }]);

for (const advice of [
  undefined, // from an older node
  { name: "volume status", args: ["db"] },
  { name: "volume delete", args: ["db"], flags: { now: "true" } },
  { name: "volume delete", args: ["VOLUME"], placeholders: ["VOLUME"] },
  { name: "node evacuate", args: ["n2"], flags: { "dry-run": "true" } },
  { name: "node standby", args: ["n2"] },
  { name: "volume verify", args: ["db"] },
  { name: "disk detach", args: ["db"] },
  { name: "service stop", args: ["a", "b"] },
]) {
  assert.equal(remedyFor(advice), undefined, JSON.stringify(advice));
}
