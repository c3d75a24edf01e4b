// Checks that the form for a suggested action stands for the suggested command. An assertion ends the script with an error.

import assert from "node:assert/strict";
import { commandLine, initialValues } from "../../../webui/app/actions/action";
import { formFor, forms } from "../../../webui/app/actions/advice";

const get = async (path: string) =>
  ({ name: decodeURIComponent(path.split("/")[3]), primary: "n1", isr: ["n1", "n2"], replicas: [], hosts: [] }) as never;

// Each case has an action's name, operands and flags, and the arguments of the form's command.
const cases: [string, string[], Record<string, string>, string][] = [
  ["acl remove", ["t", "iqn.x;y"], {}, "t 'iqn.x;y'"],
  ["disk detach", ["db"], { host: "h" }, "db --host h"],
  ["fence unfence", ["n2"], {}, "n2"],
  ["fs grow", ["f"], { size: "1073741824" }, "f --size 1G"],
  ["fs host add", ["f", "n2"], {}, "f n2"],
  ["node evacuate", ["n2"], {}, "n2 --no-wait"],
  ["node replace", ["n2"], { "give-up": "a,b" }, "n2 --give-up a,b"],
  ["node standby", ["n2"], { off: "true" }, "n2 --off"],
  ["node undrain", ["n2"], {}, "n2"],
  ["service freeze", ["s"], { off: "true" }, "s --off"],
  ["service start", ["s"], {}, "s"],
  ["service stop", ["s"], {}, "s"],
  ["service unlock", [], {}, ""],
  ["volume delete", ["a/b"], {}, "a/b"],
  ["volume force-promote", ["db"], { node: "n2" }, "db --node n2 --reason REASON --confirm db"],
  ["volume handover", ["db"], { to: "n2", stay: "true" }, "db --to n2 --stay"],
  ["volume handover", ["db"], { to: "NODE" }, "db"],
  ["volume replica add", ["db", "n3"], {}, "db n3"],
  ["volume replica remove", ["db", "n2"], {}, "db n2"],
  ["volume replica replace", ["db", "n2", "n3"], {}, "db n2 n3"],
  ["volume resize", ["db"], { size: "512M" }, "db --size 512M"],
];
assert.deepEqual([...new Set(cases.map(([name]) => name))], Object.keys(forms));
for (const [name, args, flags, want] of cases) {
  const form = await formFor({ name, args, flags, placeholders: ["NODE"] })?.(get);
  assert.ok(form, name);
  assert.equal(commandLine(form, initialValues(form)), `clusteradm ${name} ${want}`.trim());
}

for (const advice of [
  undefined, // from an older node
  { name: "volume status", args: ["db"] },
  { name: "volume delete", args: ["db"], flags: { now: "true" } },
  { name: "volume delete", args: ["VOLUME"], placeholders: ["VOLUME"] },
  { name: "node evacuate", args: ["n2"], flags: { "dry-run": "true" } },
  { name: "node standby", args: ["n2"] },
  { name: "disk detach", args: ["db"] },
  { name: "service stop", args: ["a", "b"] },
]) {
  assert.equal(formFor(advice), undefined, JSON.stringify(advice));
}
