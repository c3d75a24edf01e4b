// Fields and lists of choices that several actions share.

import type { Node, Volume } from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Field, Option, Source, Subject } from "./action";
import { checkPairs, checkSize, lines, pairsText, parsePairs } from "./parse";

/** Named is any object that the API identifies by its name. */
export interface Named {
  name: string;
}

/** choices returns options whose labels are their values. */
export function choices(values: string[]): Option[] {
  return values.map((value) => ({ value, label: value }));
}

/** namesOf returns the source for a list of named objects. */
export function namesOf(path: string): Source {
  return { path: `${path}?fields=name`, option: (item: Named) => ({ value: item.name, label: item.name }) };
}

/** volumesExcept returns the source for the volumes that are neither internal nor excluded. */
export function volumesExcept(...excluded: string[]): Source {
  return {
    path: `${apiPath.volumes}?q=internal%3Dfalse&fields=name`,
    watch: true,
    option: ({ name }: Named) => (excluded.includes(name) ? undefined : { value: name, label: name }),
  };
}

/** targetNames is the source for the IQNs of all targets. */
export const targetNames: Source = {
  path: `${apiPath.targets}?fields=iqn`,
  option: (t: { iqn: string }) => ({ value: t.iqn, label: t.iqn }),
};

/** nodesWith returns the source for the nodes that have a role, without the excluded nodes. */
export function nodesWith(role: string, excluded: string[] = []): Source {
  return {
    path: apiPath.nodes,
    option: (n: Node) =>
      n.roles?.includes(role) && !excluded.includes(n.name)
        ? { value: n.name, label: n.state === "online" ? n.name : `${n.name} (${n.state})` }
        : undefined,
  };
}

/** automatic is the choice that leaves a decision to the cluster. */
export const automatic: Option = { value: "", label: "Automatic" };

/** nameField returns the field for the name of a new object. */
export function nameField(placeholder: string): Field {
  return { name: "name", label: "Name", kind: "text", required: true, placeholder };
}

/** sizeField is the field for the size of a new volume. */
export const sizeField: Field = {
  name: "size",
  label: "Size",
  kind: "text",
  required: true,
  placeholder: "100G",
  help: "Units are binary (M, G, T). A volume uses disk space only for the data that is written to it.",
  check: checkSize,
};

/** usualReplicas is the default of every form if the cluster has no default, and enough storage nodes. */
export const usualReplicas = 2;

/**
 * defaultReplicas returns the number of replicas that the forms preselect. configured is the cluster's
 * default, or 0. Storage nodes count even if they are away or drained.
 */
export function defaultReplicas(configured: number, nodes: Pick<Node, "roles" | "state">[]): number {
  const storageNodes = nodes.filter((n) => n.roles?.includes("storage") && n.state !== "left").length;
  return configured || Math.max(1, Math.min(usualReplicas, storageNodes));
}

/** replicasField returns the field for the replicas of a new volume. */
export function replicasField(initial = usualReplicas): Field {
  return {
    name: "replicas",
    label: "Replicas",
    kind: "select",
    initial: String(initial),
    options: [
      { value: "1", label: "1 (no redundancy)" },
      { value: "2", label: "2 (survives the loss of one replica)" },
      { value: "3", label: "3 (survives the loss of two replicas)" },
    ],
    help: "Each replica is stored on a different node.",
  };
}

/** optionalReplicasField is a replicasField that is collapsed, unless its default has no redundancy. */
export function optionalReplicasField(initial?: number): Field {
  return { ...replicasField(initial), advanced: initial !== 1 };
}

/** replicasOr returns a collapsed replicasField whose first choice, with this label, leaves the number to the cluster. */
export function replicasOr(label: string): Field {
  const field = replicasField();
  return { ...field, initial: "", advanced: true, options: [{ value: "", label }, ...(field.options ?? [])] };
}

/** reasonField returns the required field for a reason that the cluster records. */
export function reasonField(label: string, placeholder: string): Field {
  return {
    name: "reason",
    label,
    kind: "text",
    required: true,
    placeholder,
    help: "The cluster records this text with your name.",
  };
}

/** labelsField returns the field that edits the labels of an object. */
export function labelsField(labels: Record<string, string> | undefined, placeholder: string): Field {
  return {
    name: "labels",
    label: "Labels",
    kind: "lines",
    initial: pairsText(labels),
    required: pairsText(labels) === "",
    placeholder,
    help: "Enter one KEY=VALUE on each line. Delete a line to remove its label.",
    check: checkPairs,
  };
}

/** labelChange returns the operands and the request body that turn the old labels into those of text. */
export function labelChange(old: Record<string, string> | undefined, text: string) {
  const set = parsePairs(text);
  return {
    operands: lines(text),
    set,
    remove: Object.keys(old ?? {}).filter((key) => !Object.keys(set).includes(key)),
  };
}

/** rateField is the field for the speed of a background operation. */
export const rateField: Field = {
  name: "rate",
  label: "Rate limit per second",
  kind: "text",
  placeholder: "No limit",
  help: "Enter a size such as 50M to leave bandwidth for the hosts.",
  check: checkSize,
};

/** sameVolume returns the subject of an action on a volume. */
export function sameVolume({ name, uuid }: Pick<Volume, "name" | "uuid">): Subject {
  return {
    path: apiPath.volumesByName(name),
    same: (now: Volume) => now.uuid === uuid,
    change: `another volume has taken the name ${name}`,
  };
}

/** encryptField is the field that encrypts a new volume. */
export const encryptField: Field = {
  name: "encrypt",
  label: "Encrypt at rest",
  kind: "checkbox",
  advanced: true,
  help: "Each replica and its snapshots are encrypted with their own key. You cannot change this later.",
};

/** sameReplicasField is the field for the replicas of a volume that is created from another one. */
export const sameReplicasField = replicasOr("As many as the original volume");

/** repositoryField is the field that selects a backup repository. */
export const repositoryField: Field = {
  name: "repository",
  label: "Repository",
  kind: "select",
  required: true,
  source: namesOf(apiPath.backupRepositories),
  help: "You can add repositories on the Backups page.",
};
