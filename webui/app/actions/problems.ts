// The actions on problems.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action } from "./action";
import { args, define, post } from "./define";
import { checkLongDuration, parseDuration } from "./parse";

/** acknowledgeProblem accepts a known problem. */
export function acknowledgeProblem(problem: api.Problem): Action {
  return define({
    title: `Acknowledge: ${problem.what}`,
    label: "Acknowledge",
    description:
      "An acknowledged problem causes no notification and does not affect the cluster's health, unless it gets worse.",
    role: "operator",
    fields: [
      { name: "comment", label: "Comment", kind: "text", placeholder: "Why is the problem accepted?" },
      {
        name: "for",
        label: "Expires after",
        kind: "text",
        placeholder: "When the problem clears",
        help: "Enter a duration such as 4h or 7d.",
        check: checkLongDuration,
      },
    ],
    steps: (v) => ({
      args: args("problem ack", [problem.code ?? "", problem.name ?? ""], { comment: v.comment, for: v.for }),
      request: post<api.ProblemAck>(apiPath.problemsAck, {
        code: problem.code,
        name: problem.name,
        comment: v.comment,
        for_ns: parseDuration(v.for),
      }),
    }),
    outcome: () => "The problem was acknowledged.",
  });
}

/** unacknowledgeProblem removes the acknowledgment of a problem. */
export function unacknowledgeProblem(problem: api.Problem): Action {
  return define({
    title: `Remove the acknowledgment: ${problem.what}`,
    label: "Remove acknowledgment",
    description: "The problem affects the cluster's health again.",
    role: "operator",
    steps: () => ({
      args: args("problem unack", [problem.code ?? "", problem.name ?? ""]),
      request: post<api.ProblemSelector>(apiPath.problemsUnack, { code: problem.code, name: problem.name }),
    }),
    outcome: () => "The acknowledgment was removed.",
  });
}
