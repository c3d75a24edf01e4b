// The building blocks of actions. A step keeps a request next to its command, so that they change together.

import type { Action, Outcome, Request, Values } from "./action";

/** Step is one request of an action, with the clusteradm command that sends the same request. */
export interface Step {
  args: string[];
  request: Request;
  /** done says what this step has achieved. It is shown if a later step fails. */
  done?: string;
  /** ifExists replaces the server's advice if the step's object exists already. */
  ifExists?: string;
  /** check changes nothing. It is sent before the first step, and fails if this step would be refused. */
  check?: Request;
}

/** Definition describes an action as a list of steps. R is the response to the last step. */
export interface Definition<R> extends Omit<Action, "commands" | "run" | "fields"> {
  fields?: Action["fields"];
  steps(values: Values): Step | Step[];
  /** outcome returns the result. The warnings in the responses are added to it. */
  outcome(values: Values, response: R): string | Outcome;
}

/** Flags maps flag names to values. A false or empty value omits the flag, and a list repeats it. */
export type Flags = Record<string, string | string[] | boolean | undefined>;

/** args returns the arguments of a command. Empty operands are left out. */
export function args(command: string, operands: string[] = [], flags: Flags = {}): string[] {
  const options = Object.entries(flags).flatMap(([name, value]) => {
    if (value === true) return [`--${name}`];
    return value ? [value].flat().flatMap((v) => [`--${name}`, v]) : [];
  });
  const given = operands.filter((o) => o !== "");
  const rest = given.some((o) => o.startsWith("-")) ? [...options, "--", ...given] : [...given, ...options];
  return [...command.split(" "), ...rest];
}

/** post returns a POST request. A body whose request_id is "" gets an ID when it is sent. */
export function post<T>(path: string, body?: T): Request {
  return { method: "POST", path, body };
}

/** del returns a DELETE request. */
export function del(path: string): Request {
  return { method: "DELETE", path };
}

/**
 * define returns the action for a definition. If the user submits the form again after a failure,
 * the action skips the steps that have succeeded, and repeats the failed step with its request ID.
 */
export function define<R = unknown>(d: Definition<R>): Action {
  const finished = new Map<string, unknown>();
  const requestIDs = new Map<string, string>();
  const withID = (request: Request, key: string): Request => {
    const body = request.body as { request_id?: string } | undefined;
    if (body?.request_id !== "") return request;
    if (!requestIDs.has(key)) requestIDs.set(key, crypto.randomUUID());
    return { ...request, body: { ...body, request_id: requestIDs.get(key) } };
  };
  const { steps, outcome, fields = [], ...rest } = d;
  return {
    ...rest,
    fields,
    commands: (values) => [steps(values)].flat().map((s) => s.args),
    async run(values, send) {
      const achieved: string[] = [];
      const warnings: string[] = [];
      let last: { warning?: string } | undefined;
      const all = [steps(values)].flat();
      // After a partial success, a check could be refused because of the action's own changes.
      const resumes = all.some((step) => finished.has(JSON.stringify(step.request)));
      for (const { check } of resumes ? [] : all) if (check) await send(check);
      for (const step of all) {
        const key = JSON.stringify(step.request);
        try {
          if (!finished.has(key)) finished.set(key, await send(withID(step.request, key)));
        } catch (error) {
          if (error instanceof Error && achieved.length > 0) {
            error.message += ` (${achieved.join(", and ")}; submit the form again to continue from there)`;
          }
          if (step.ifExists && error instanceof Error && "code" in error && error.code === "exists") {
            Object.assign(error, { next: step.ifExists, next_action: undefined });
          }
          throw error;
        }
        last = finished.get(key) as typeof last;
        if (step.done) achieved.push(step.done);
        if (last?.warning) warnings.push(last.warning);
      }
      finished.clear();
      requestIDs.clear();
      const result = outcome(values, last as R);
      const warning = warnings.join("\n") || undefined;
      return typeof result === "string" ? { message: result, warning } : { warning, ...result };
    },
  };
}
