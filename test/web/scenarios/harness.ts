// The connection to the Go test, and the commands that the scenarios run on the cluster.

import { execFile } from "node:child_process";
import { writeSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

/** Setup describes the system under test. driver_test.go has the same type. */
export interface Setup {
  suite: string;
  chromium: string;
  artifacts: string;
  bin: string;
  nodes: { name: string; origin: string; socket: string }[];
  routes: { method: string; path: string; who: string }[];
  output: string;
}

/** Suite holds scenarios by name. They run in order, and share the cluster and the browser. */
export type Suite = Record<string, () => Promise<void>>;

/** Request is something that the Go test does for a scenario. */
export type Request =
  // These cut a node's power, and start the node again.
  | { kind: "kill" | "start"; node: string }
  // A new machine with the name of a lost node runs the lines with the token.
  | { kind: "join"; node: string; lines: string; token: string }
  // A host uses its token to attach a volume through all paths, and then sends iops commands a second.
  | { kind: "attach"; token: string; volume: string; iops?: number; uneven?: boolean }
  // The guest of TestRealHost runs the lines in a shell. The result is their output.
  | { kind: "paste"; lines: string }
  // An initiator logs in to one node.
  | { kind: "login"; node: string; initiator: string; target: string }
  // The result is the duration of the hosts' slowest command since the last such request, in ms.
  | { kind: "longest-command" };

/** patience is how long a step waits for a condition, in ms. The machine may be very busy. */
export const patience = 120_000;

/** setup is filled in before the first scenario runs. */
export const setup = {} as Setup;

/** metrics collects the results of a benchmark, by unit. */
export const metrics = new Map<string, number>();

const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

/** receive returns the next message of the Go test, or undefined when that test has ended. */
export async function receive<T>(): Promise<T | undefined> {
  const line = await lines.next();
  return line.done ? undefined : JSON.parse(line.value);
}

/** send sends a message to the Go test. */
export function send(message: object): void {
  writeSync(3, `${JSON.stringify(message)}\n`);
}

/** request waits until the Go test has performed a request. Only one may be pending at a time. */
export async function request<T = undefined>(what: Request): Promise<T> {
  send({ request: what });
  const reply = await receive<{ result: T; error?: string }>();
  if (!reply || reply.error) throw new Error(`${what.kind}: ${reply?.error ?? "the test has ended"}`);
  return reply.result;
}

function nodeNamed(name: string): Setup["nodes"][number] {
  const found = setup.nodes.find((node) => node.name === name);
  if (!found) throw new Error(`the cluster has no node ${name}`);
  return found;
}

/** originOf returns the address of a node's console. */
export function originOf(node: string): string {
  return nodeNamed(node).origin;
}

/** shell runs commands on a node as a user would paste them, and returns their output. */
export async function shell(commands: string, node = "n1"): Promise<string> {
  const env = { ...process.env, PATH: `${setup.bin}:${process.env.PATH}`, BLOCKHOUSE_SOCKET: nodeNamed(node).socket };
  return (await promisify(execFile)("sh", ["-ec", commands], { env, cwd: setup.artifacts })).stdout.trim();
}

/** adm runs clusteradm with the given words on a node, and returns its JSON output. */
export async function adm<T>(words: string, node = "n1"): Promise<T> {
  return JSON.parse(await shell(`clusteradm --timeout 2m -o json ${words}`, node));
}

/** until polls until check returns a true value, and returns that value. An exception counts as false. */
export async function until<T>(what: string, check: () => Promise<T> | T): Promise<NonNullable<T>> {
  for (const end = Date.now() + patience; ; await sleep(250)) {
    const late = Date.now() > end;
    let cause: unknown;
    try {
      const result = await check();
      if (result) return result;
    } catch (error) {
      cause = error;
    }
    if (late) throw new Error(`timed out waiting until ${what}${cause ? `: ${cause}` : ""}`);
  }
}
