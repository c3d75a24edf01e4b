// Removes several objects after one confirmation.

import { plural } from "../format";
import { type Action, initialValues, type Outcome, perform, type Send } from "./action";

/** Batch describes the removal of several objects of one kind. */
export interface Batch {
  /** noun is the kind of the objects, such as "snapshot". */
  noun: string;
  /** verb is the label of the action on one object, and done its past participle. */
  verb: string;
  done: string;
  description: string;
  warning: string;
  /** parts has the name and the action of each object, in the order of their removal. */
  parts: [name: string, action: Action][];
}

/** endsBatch reports whether an error would also occur for every remaining object. */
function endsBatch({ code, reason }: { code?: string; reason?: string }): boolean {
  return ["unreachable", "timeout", "no_quorum"].includes(code ?? "") || reason === "password_required";
}

/** batch returns an action that performs each part, and continues after an error that concerns only that part. */
export function batch({ noun, verb, done, description, warning, parts }: Batch): Action {
  const all = plural(parts.length, noun);
  const valuesOf = (action: Action) => ({ ...initialValues(action), confirm: action.confirm?.word ?? "" });
  return {
    title: `${verb} ${all}`,
    label: `${verb} ${all}`,
    description,
    role: "admin",
    danger: true,
    fields: [],
    confirm: { word: all, warning, items: parts.map(([name]) => name) },
    commands: () => parts.flatMap(([, action]) => action.commands(valuesOf(action))),
    async run(_, send) {
      const failures: Outcome["failures"] = [];
      const warnings: string[] = [];
      let ended = false;
      for (const [name, action] of parts) {
        if (ended) {
          failures.push({ name, cause: "not attempted, because of the previous error" });
          continue;
        }
        const confirmed: Send = (request, verify) => send({ ...request, confirm: action.confirm?.word }, verify);
        try {
          const outcome = await perform(action, valuesOf(action), confirmed);
          if (outcome.warning) warnings.push(outcome.warning);
        } catch (error) {
          failures.push({ name, cause: (error as Error).message });
          ended = endsBatch(error as object);
        }
      }
      const removed = parts.length - failures.length;
      return {
        message: `${failures.length > 0 ? `${removed} of ` : ""}${all} ${removed === 1 ? "was" : "were"} ${done}.`,
        warning: warnings.join("\n") || undefined,
        failures: failures.length > 0 ? failures : undefined,
      };
    },
  };
}
