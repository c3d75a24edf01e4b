import { deepStrictEqual as equal } from "node:assert";
import { test } from "node:test";
import { hostPaths, impactOf, type Placement, replicationLinks, slotLinks } from "./model";

const db: Placement = { name: "db", primary: "n1", replicas: ["n1", "n2", "n3"], isr: ["n1", "n2"], luns: ["t/1"] };
const sessions = (initiator: string, target: string, ...nodes: string[]) =>
  nodes.map((node) => ({ initiator, target, node }));

test("hosts with missing paths come first", () => {
  const hosts = hostPaths(
    [db],
    [...sessions("iqn:a", "t", "n1", "n2", "n3"), ...sessions("iqn:b", "t", "n2"), ...sessions("iqn:b", "other", "n1")],
    [{ host: "offline", initiator: "iqn:c", target: "t" }],
  );
  equal(
    hosts.map((h) => [h.name, h.missing, ...h.paths.values()]),
    [
      ["offline", 3, "missing", "missing", "missing"],
      ["b", 2, "missing", "standby", "missing"],
      ["a", 0, "active", "standby", "standby"],
    ],
  );
});

test("a session to one target does not hide a missing path to another", () => {
  const logs = { ...db, name: "logs", primary: "n2", luns: ["u/1"] };
  const [host] = hostPaths(
    [db, logs],
    [...sessions("a", "t", "n1", "n2"), ...sessions("a", "u", "n1", "n2", "n3")],
    [],
  );
  equal([...host.paths.values()], ["active", "active", "missing"]);
});

test("a volume on shared disks needs a path to every storage node", () => {
  const shared = { ...db, replicas: ["n1"], isr: ["n1"], lv: "vg/db" };
  const nodes = [
    { name: "n1", roles: ["storage"] },
    { name: "n2", roles: ["storage"] },
    { name: "n3", roles: [] },
  ];
  const [host] = hostPaths([shared], sessions("a", "t", "n1"), [], nodes);
  equal([...host.paths.values()], ["active", "missing"]);
});

test("a replication line is broken only where no in-sync replica follows", () => {
  equal(replicationLinks(db, ["n1", "n2", "n3", "n4"]), ["synced", "broken", undefined, undefined]);
  equal(replicationLinks(db, ["n1", "n3", "n2"]), ["synced", "synced", undefined]);
});

test("no solid line touches a replica that is out of sync", () => {
  equal(slotLinks(db, ["n1", "n3", "n2"], 1), ["broken", "broken"]);
  equal(slotLinks(db, ["n1", "n4", "n2"], 1), ["synced", "synced"]);
  equal(slotLinks(db, ["n1", "n3", "n2"], 0), ["none", "synced"]);
});

test("the impact of a failure counts only in-sync replicas and online voters", () => {
  const volumes = [db, { primary: "n1", isr: ["n1"] }, { primary: "n1", isr: ["n1"], lv: "shared" }];
  const quorum = { online: ["n1", "n2"], survives: 0 };
  equal(impactOf({ name: "n1" }, quorum, volumes), { quorum: true, down: 1, shared: 1, single: 1, primaries: 3 });
  equal(impactOf({ name: "n3" }, quorum, volumes), { quorum: false, down: 0, shared: 0, single: 0, primaries: 0 });
});

test("a node does not serve a volume that is down", () => {
  const volumes = [db, { ...db, health: "faulted" as const }];
  equal(impactOf({ name: "n1" }, { online: [], survives: 0 }, volumes).primaries, 1);
});

test("a volume on shared disks waits for the reset of its primary", () => {
  const volumes = [{ primary: "n1", isr: ["n1"], lv: "shared" }];
  const impact = (name: string) => impactOf({ name }, { online: ["n1", "n2", "n3"], survives: 1 }, volumes);
  equal(impact("n1"), { quorum: false, down: 0, shared: 1, single: 0, primaries: 1 });
  equal(impact("n2"), { quorum: false, down: 0, shared: 0, single: 0, primaries: 0 });
});
