// Checks that the console merges problems as clusteradm status does. An assertion ends the script with an error.

import assert from "node:assert/strict";
import { groupProblems } from "../../../webui/app/data/problems";

const of = (kind: string, name: string, fields: object = {}) => ({
  kind,
  name,
  code: `${kind}.broken`,
  severity: "degraded",
  what: `${kind} ${name} is broken`,
  cause: `a node of ${kind} ${name} is away`,
  action: `run clusteradm ${kind} repair ${name}`,
  command: `clusteradm ${kind} show ${name}`,
  ...fields,
});

const groups = groupProblems([
  of("node", "n1"),
  of("node", "n2"),
  of("volume", "a"),
  of("volume", "down", { code: "volume.down" }),
  of("volume", "b", { what: "volume b (LUN 1) is broken" }),
  of("volume", "c", { command: "clusteradm volume recover c --from n2" }),
  of("service", "web"),
  of("service", "mail"),
  of("service", "db", { what: "service db has failed twice" }),
] as never);
assert.deepEqual(
  groups.map((group) => group.map((p) => p.name).join()),
  ["n1", "n2", "a,b", "down", "c", "web,mail", "db"],
);

// The overview shows only the first groups, so an outage must not stand behind lesser problems.
const mixed = [of("node", "n1"), of("volume", "a"), of("volume", "down", { severity: "faulted" })];
assert.deepEqual(
  groupProblems([...mixed, of("cluster", "", { severity: "no-quorum" })] as never).map(([p]) => p.name),
  ["", "down", "n1", "a"],
);
