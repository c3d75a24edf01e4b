import { deepStrictEqual as equal } from "node:assert";
import { test } from "node:test";
import { describeRequest } from "./audit";

const post = (path: string, request?: string) => describeRequest({ method: "POST", path, request });

test("a request is described from its path and its body", () => {
  equal(post("/v1/nodes/n1/drain", '{"on":false}'), "Undrain node n1");
  equal(post("/v1/volumes", '{"name":"db"}'), "Create volume db");
  equal(post("/v1/services/db", '{"to":"n2"}'), "Move service db to n2");
  equal(post("/v1/services/db", '{"disabled":true}'), "Stop service db");
  equal(post("/v1/services/db", '{"disabled":true,"frozen":true}'), "Change service db");
  equal(describeRequest({ method: "DELETE", path: "/v1/volumes/a%20b?force=1" }), "Delete volume a b");
});

test("a body cannot replace the object of the path", () => {
  equal(post("/v1/nodes/n1/drain", '{"on":true,"1":"n2"}'), "Drain node n1");
});

test("an unknown, incomplete or malformed request has no description", () => {
  equal(post("/v1/volumes/db/unknown"), undefined);
  equal(post("/v1/volumes", "{}"), undefined);
  equal(post("/v1/nodes/n1/drain", '{"on":fa'), undefined);
  equal(post("/v1/nodes/n1/drain", "null"), undefined);
  equal(post("/v1/volumes/%zz/resize"), undefined);
});
