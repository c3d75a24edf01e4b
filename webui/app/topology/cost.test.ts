import { deepStrictEqual as equal } from "node:assert";
import { test } from "node:test";
import { costOf, servicesOn } from "./cost";

const harmless = { quorum: false, down: 0, shared: 0, single: 0, primaries: 0, services: [] };

test("the cost of a failure names the services of the node", () => {
  equal(costOf(harmless), { tone: "ok", text: "All volumes stay available." });
  equal(costOf({ ...harmless, services: ["db"] }), {
    tone: "warn",
    text: "All volumes stay available. Service db is down until another node takes over.",
  });
  equal(costOf({ ...harmless, quorum: true, services: [..."abcdefg"] }), {
    tone: "bad",
    text: "The cluster loses quorum and stops. Services a, b, c, d, e and 2 more are down.",
  });
});

test("a node runs neither stopped nor lost services", () => {
  const services = [
    { name: "db", node: "n1", state: "starting" },
    { name: "old", node: "n1", state: "lost" },
    { name: "web", node: "n2", state: "started" },
    { name: "off", state: "disabled" },
  ];
  equal(servicesOn({ name: "n1" }, services), ["db"]);
});
