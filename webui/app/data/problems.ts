// Merges problems by the rules of clusteradm status, so that both report the same number.

import type { Problem } from "../api.gen";

/** masked hides the name of the problem's object in a command and after the object's kind. */
function masked(text: string | undefined, { kind, name }: Problem): string {
  const words = (text ?? "").split(" ");
  const command = words.indexOf("clusteradm");
  return words
    .map((word, i) => (word === name && ((command >= 0 && i >= command) || words[i - 1] === kind) ? "\0" : word))
    .join(" ");
}

function rank({ severity }: Problem): number {
  return severity === "degraded" ? 1 : severity === "faulted" ? 2 : 3;
}

/** groupProblems groups the problems that differ only in their object. The most severe group comes first. */
export function groupProblems(problems: Problem[] | null): Problem[][] {
  const groups = new Map<unknown, Problem[]>();
  for (const p of problems ?? []) {
    // The text about a volume lists its LUNs, and the operator must see the command for each node.
    const texts = [p.kind === "volume" ? "" : p.what, p.cause, p.action, p.command].map((text) => masked(text, p));
    const key = p.kind === "node" || !p.name ? p : JSON.stringify([p.severity, p.code, p.kind, texts]);
    groups.set(key, [...(groups.get(key) ?? []), p]);
  }
  return [...groups.values()].sort(([a], [b]) => rank(b) - rank(a));
}
