// Performs each case with a recording client, and prints the results for actions_test.go.

import assert from "node:assert/strict";
import * as actions from "../../../webui/app/actions";
import { cases, notCommands } from "./cases";

const covered = new Set([...cases.map((c) => c.make.name), ...notCommands]);
const missing = Object.keys(actions).filter((name) => !covered.has(name));
assert.deepEqual(missing, [], "every action needs a case in cases.ts");

const results = [];
for (const { make, args, values: entered, replies = {}, typed = "y\n", ...rest } of cases) {
  const action = make(...args);
  const values = { ...actions.initialValues(action), confirm: action.confirm?.word ?? "", ...entered };
  const unknown = Object.keys(entered).filter((name) => !action.fields.some((f) => f.name === name));
  assert.deepEqual(unknown, [], `${make.name} has no such fields`);
  assert.deepEqual(actions.validate(action, values), {}, `${make.name} refuses the values of its case`);
  assert.doesNotMatch(actions.commandLine(action, actions.initialValues(action)), /undefined|NaN/);

  const requests: actions.Request[] = [];
  await actions.perform(action, values, async (request) => {
    if (request.method !== "GET" && request.path !== "/v1/service-check") requests.push(request);
    return (replies[`${request.method} ${request.path}`] ?? {}) as never;
  });
  const secrets = action.fields.filter((f) => f.kind === "password" && values[f.name]).map((f) => values[f.name]);
  const command = actions.commandLine(action, values);
  results.push({ ...rest, name: make.name, role: action.role, command, requests, replies, typed, secrets });
}
console.log(JSON.stringify(results));
