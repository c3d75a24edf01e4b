// The actions on snapshots, rollbacks and clones.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action, Field, Values } from "./action";
import { batch } from "./batch";
import { args, define, del, post, type Step } from "./define";
import { encryptField, type Named, nameField, sameReplicasField, sameVolume, volumesExcept } from "./fields";
import { checkDuration, checkSize, parseDuration, parseSize, sizeText, words } from "./parse";

type Volume = Pick<api.Volume, "name" | "uuid">;
type Snapshot = Pick<api.Snapshot, "id" | "name" | "volume" | "group">;

/** createSnapshot takes a snapshot. Without a volume, the form asks for one. */
export function createSnapshot(volume?: Volume): Action {
  const volumesOf = (v: Values) => [...new Set([volume?.name ?? v.volume, ...words(v.others)])];
  return define({
    title: volume ? `Take a snapshot of volume ${volume.name}` : "Take a snapshot",
    label: "Take snapshot",
    description: "The volume stays in use. The snapshot has the contents that a power cut would leave.",
    role: "operator",
    subject: volume && sameVolume(volume),
    fields: [
      {
        name: "volume",
        label: "Volume",
        kind: "select",
        required: true,
        source: volumesExcept(),
        when: () => !volume,
      },
      nameField("before-upgrade"),
      {
        name: "others",
        label: "Other volumes",
        kind: "multi",
        advanced: true,
        source: volumesExcept(volume?.name ?? ""),
        help: "These volumes get the snapshot at the same point.",
      },
    ],
    steps: (v) => ({
      args: args("snapshot create", [volumesOf(v).join(","), v.name]),
      request: post<api.SnapshotCreate>(apiPath.snapshots, { volumes: volumesOf(v), name: v.name, request_id: "" }),
    }),
    outcome: (v) => `Snapshot ${v.name} was taken.`,
  });
}

/** snapshotService takes a consistent snapshot of all volumes of a running service. */
export function snapshotService({ name }: Named): Action {
  return define<api.SnapshotGroup>({
    title: `Take a snapshot of service ${name}`,
    label: "Take snapshot",
    description:
      "The service's database and filesystems are paused briefly, so that the snapshot is consistent. Clients stay connected.",
    role: "operator",
    fields: [
      { ...nameField("The name of the service and the time"), required: false },
      {
        name: "freeze",
        label: "Longest pause",
        kind: "text",
        advanced: true,
        required: true,
        initial: "10s",
        help: "After this time, the service continues and the snapshot fails. Enter 1s to 45s.",
        check: checkDuration,
      },
    ],
    steps: (v) => ({
      args: args("service snapshot", [name, v.name], { "max-freeze": v.freeze }),
      request: post<api.ServiceSnapshot>(apiPath.servicesByNameSnapshot(name), {
        name: v.name,
        max_freeze_ns: parseDuration(v.freeze),
        request_id: "",
      }),
    }),
    outcome: (v, { snapshots }) => `Snapshot ${snapshots?.[0]?.name ?? v.name} was taken.`,
  });
}

/** removeSnapshot removes a snapshot. */
export function removeSnapshot(s: Snapshot): Action {
  return define({
    title: `Remove snapshot ${s.volume}@${s.name}`,
    label: "Remove",
    description: "The volume and its other snapshots do not change.",
    role: "admin",
    // If the snapshot is gone, this read says so. The removal would only demand another confirmation.
    subject: {
      path: apiPath.snapshotsByVolumeByName(s.volume, s.id),
      same: (now: Snapshot) => now.id === s.id,
      change: `snapshot ${s.volume}@${s.name} was replaced`,
    },
    danger: true,
    confirm: { word: s.name, warning: "A removed snapshot cannot be brought back." },
    steps: () => ({
      args: args("snapshot remove", [s.volume, s.name]),
      request: del(apiPath.snapshotsByVolumeByName(s.volume, s.id)),
    }),
    outcome: () => `Snapshot ${s.name} was removed.`,
  });
}

/** removeSnapshots removes several snapshots. */
export function removeSnapshots(snapshots: Snapshot[]): Action {
  return batch({
    noun: "snapshot",
    verb: "Remove",
    done: "removed",
    description: "The volumes and their other snapshots do not change.",
    warning: "Removed snapshots cannot be brought back.",
    parts: snapshots.map((s) => [`${s.volume}@${s.name}`, removeSnapshot(s)]),
  });
}

/** holdSnapshot protects a snapshot from eviction and removal. */
export function holdSnapshot(s: Snapshot): Action {
  return define({
    title: `Hold snapshot ${s.volume}@${s.name}`,
    label: "Hold",
    description:
      "Nothing deletes a held snapshot or its volume. If the disk fills up, writes to this volume fail before any others.",
    role: "admin",
    steps: () => ({
      args: args("snapshot hold", [s.volume, s.name]),
      request: post(apiPath.snapshotsByVolumeByNameHold(s.volume, s.name)),
    }),
    outcome: () => `Snapshot ${s.name} is held.`,
  });
}

/** releaseSnapshot releases the hold on a snapshot. */
export function releaseSnapshot(s: Snapshot): Action {
  return define({
    title: `Release the hold on snapshot ${s.volume}@${s.name}`,
    label: "Release hold",
    description: "The snapshot quota, a full disk or the snapshot's schedule can then delete the snapshot.",
    role: "admin",
    steps: () => ({
      args: args("snapshot release", [s.volume, s.name]),
      request: del(apiPath.snapshotsByVolumeByNameHold(s.volume, s.name)),
    }),
    outcome: () => `Snapshot ${s.name} is no longer held.`,
  });
}

/** rollBack restores a volume to a snapshot. */
export function rollBack(s: Snapshot): Action {
  return define<api.VolumeRollback>({
    title: `Roll back volume ${s.volume} to snapshot ${s.name}`,
    label: "Roll back",
    description: "The cluster first takes a snapshot of the current contents, so that you can undo the rollback.",
    role: "admin",
    danger: true,
    fields: [
      {
        name: "together",
        label: `Roll back all volumes of the snapshot: ${s.group?.join(", ")}`,
        kind: "checkbox",
        help: "An application that uses several of them would otherwise find a mixture of old and new data.",
        when: () => !!s.group,
      },
      {
        name: "force",
        label: "Roll back even if the volume is in use or space is short",
        kind: "checkbox",
        advanced: true,
        help: "A host that has the volume mounted will corrupt it.",
      },
    ],
    confirm: {
      word: s.volume,
      warning: "All changes since the snapshot are reverted. Hosts cannot access the volume until that is complete.",
    },
    steps: (v) => ({
      args: args("snapshot rollback", [s.volume, s.name], { together: !!v.together, force: !!v.force }),
      request: post<api.SnapshotRollback>(apiPath.snapshotsByVolumeByNameRollback(s.volume, s.id), {
        together: !!v.together,
        force: !!v.force,
        request_id: "",
      }),
    }),
    outcome: (_, { undo }) => `The rollback has started.${undo ? ` Snapshot ${undo} has the previous contents.` : ""}`,
  });
}

/** abortRollback stops the rollback of a volume. */
export function abortRollback({ name }: Named): Action {
  return define({
    title: `Abort the rollback of volume ${name}`,
    label: "Abort rollback",
    description: "To get the previous contents back, roll back to the undo snapshot instead.",
    role: "admin",
    danger: true,
    confirm: { word: name, warning: "Hosts get the volume as it is, possibly with a mixture of old and new blocks." },
    steps: () => ({
      args: args("snapshot rollback", [name], { abort: true }),
      request: del(apiPath.volumesByNameRollback(name)),
    }),
    outcome: () => `The rollback of volume ${name} was aborted.`,
  });
}

/** setSnapshotQuota limits the space of a volume's snapshots. */
export function setSnapshotQuota(volume: Volume, usage: Pick<api.SnapshotUsage, "quota">): Action {
  return define({
    title: `Set the snapshot quota of volume ${volume.name}`,
    label: "Set quota",
    description: "Writes never fail because of the quota. Above it, the cluster evicts the oldest snapshots.",
    role: "operator",
    subject: sameVolume(volume),
    fields: [
      {
        name: "limit",
        label: "Quota",
        kind: "select",
        initial: usage.quota < 0 ? "none" : "size",
        options: [
          { value: "size", label: "A fixed size" },
          { value: "none", label: "No limit" },
        ],
      },
      {
        name: "size",
        label: "Size on each replica",
        kind: "text",
        required: true,
        initial: usage.quota < 0 ? "" : sizeText(usage.quota),
        placeholder: "50G",
        when: (v) => v.limit === "size",
        check: checkSize,
      },
    ],
    steps: (v) => ({
      args: args("snapshot quota", [volume.name, v.size || v.limit]),
      request: post<api.SnapshotQuota>(apiPath.volumesByNameSnapshotQuota(volume.name), {
        bytes: v.limit === "none" ? -1 : parseSize(v.size),
      }),
    }),
    outcome: () => "The snapshot quota was set.",
  });
}

const writable = (v: Values) => !v.read_only;

const cloneFields: Field[] = [
  {
    name: "size",
    label: "Size",
    kind: "text",
    advanced: true,
    placeholder: "As the source",
    check: checkSize,
    when: writable,
  },
  sameReplicasField,
  { ...encryptField, help: "The clone of an encrypted volume is always encrypted.", when: writable },
];

const cloneDescription =
  "The clone can be used immediately, and copies its data in the background. Its filesystems have the same UUIDs as those of the source.";

function cloneStep(command: string, source: string[], v: Values): Step {
  return {
    args: args(command, [...source, v.name], {
      size: v.size,
      replicas: v.replicas,
      encrypt: !!v.encrypt,
      "read-only": !!v.read_only,
    }),
    request: post<api.VolumeCreate>(apiPath.volumes, {
      name: v.name,
      source: { volume: source[0], snapshot: source[1], read_only: !!v.read_only },
      size: parseSize(v.size),
      replicas: Number(v.replicas),
      encrypted: !!v.encrypt,
      request_id: "",
    }),
  };
}

/** cloneSnapshot creates a volume from a snapshot. */
export function cloneSnapshot(s: Snapshot): Action {
  return define({
    title: `Clone snapshot ${s.volume}@${s.name}`,
    label: "Clone",
    description: cloneDescription,
    role: "operator",
    subject: {
      path: apiPath.snapshotsByVolumeByName(s.volume, s.name),
      same: (now: api.Snapshot) => now.id === s.id,
      change: `another snapshot has taken the name ${s.name}`,
    },
    fields: [
      nameField(`${s.volume}-test`),
      {
        name: "read_only",
        label: "Read-only view",
        kind: "checkbox",
        help: "A view copies nothing, and keeps the snapshot until you delete the view.",
      },
      ...cloneFields,
    ],
    steps: (v) => cloneStep("snapshot clone", [s.volume, s.name], v),
    outcome: (v) => `Volume ${v.name} was created.`,
  });
}

/** cloneVolume creates a volume with the current contents of another one. */
export function cloneVolume(volume: Volume): Action {
  return define({
    title: `Clone volume ${volume.name}`,
    label: "Clone",
    description: cloneDescription,
    role: "operator",
    subject: sameVolume(volume),
    fields: [nameField(`${volume.name}-test`), ...cloneFields],
    steps: (v) => cloneStep("volume clone", [volume.name], v),
    outcome: (v) => `Volume ${v.name} was created.`,
  });
}
