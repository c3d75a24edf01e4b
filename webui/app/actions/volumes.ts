// The actions on volumes and their replicas.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action, Field, Values } from "./action";
import { batch } from "./batch";
import { args, define, del, post, type Step } from "./define";
import {
  automatic,
  choices,
  encryptField,
  labelChange,
  labelsField,
  nameField,
  nodesWith,
  rateField,
  reasonField,
  replicasField,
  replicasOr,
  sameVolume,
  sizeField,
} from "./fields";
import { between, checkDuration, durationText, parseDuration, parseSize, sizeText, words } from "./parse";

/** integrityField is the field that enables the checksums of a new volume. */
export const integrityField: Field = {
  name: "integrity",
  label: "Keep checksums",
  kind: "checkbox",
  advanced: true,
  help: "The cluster verifies every read, and repairs damaged blocks from another replica.",
};

type Identity = Pick<api.Volume, "name" | "uuid">;

/** createVolumeStep returns the step that creates a volume from the values size, replicas, integrity and encrypt. */
export function createVolumeStep(name: string, v: Values): Step {
  const node = words(v.nodes ?? "").join(",");
  return {
    args: args("volume create", [name], {
      size: v.size,
      replicas: v.replicas,
      integrity: !!v.integrity,
      encrypt: !!v.encrypt,
      reserve: !!v.reserve,
      "block-size": v.block_size,
      node,
    }),
    request: post<api.VolumeCreate>(apiPath.volumes, {
      name,
      size: parseSize(v.size),
      replicas: Number(v.replicas),
      integrity: !!v.integrity,
      encrypted: !!v.encrypt,
      reserved: !!v.reserve,
      block_size: Number(v.block_size || 512),
      node,
      request_id: "",
    }),
    done: `volume ${name} was created`,
  };
}

/** createVolume creates a volume. The form preselects this number of replicas. */
export function createVolume(replicas?: number): Action {
  return define({
    title: "Create a volume",
    label: "Create volume",
    description: "A volume is a replicated virtual disk. Hosts can use it after you attach it or export it as a LUN.",
    role: "operator",
    fields: [
      nameField("data"),
      sizeField,
      replicasField(replicas),
      integrityField,
      encryptField,
      {
        name: "reserve",
        label: "Reserve the disk space",
        kind: "checkbox",
        advanced: true,
        help: "Each replica allocates the whole size, so a full disk cannot make writes fail.",
      },
      {
        name: "block_size",
        label: "Block size",
        kind: "select",
        advanced: true,
        options: [
          { value: "", label: "512 bytes" },
          { value: "4096", label: "4096 bytes" },
        ],
      },
      {
        name: "nodes",
        label: "Nodes",
        kind: "multi",
        advanced: true,
        source: nodesWith("storage"),
        help: "The cluster chooses the nodes unless you select them.",
      },
    ],
    steps: (v) => createVolumeStep(v.name, v),
    outcome: (v) => `Volume ${v.name} was created.`,
  });
}

/** resizeVolume grows a volume. */
export function resizeVolume(volume: api.Volume): Action {
  return define({
    title: `Resize volume ${volume.name}`,
    label: "Resize",
    description: "The volume grows while it is in use. A volume cannot shrink.",
    role: "operator",
    subject: sameVolume(volume),
    fields: [{ ...sizeField, label: "New size", initial: sizeText(volume.size) }],
    steps: (v) => ({
      args: args("volume resize", [volume.name], { size: v.size }),
      request: post<api.VolumeResize>(apiPath.volumesByNameResize(volume.name), { size: parseSize(v.size) }),
    }),
    outcome: () => `Volume ${volume.name} was resized.`,
  });
}

/** renameVolume renames a volume. */
export function renameVolume(volume: api.Volume): Action {
  return define({
    title: `Rename volume ${volume.name}`,
    label: "Rename",
    description: "The LUNs of the volume stay online and keep their WWID.",
    role: "operator",
    subject: sameVolume(volume),
    fields: [{ ...nameField(volume.name), label: "New name" }],
    steps: (v) => ({
      args: args("volume rename", [volume.name, v.name]),
      request: post<api.VolumeRename>(apiPath.volumesByNameRename(volume.name), { to: v.name }),
    }),
    outcome: (v) => `Volume ${volume.name} is now called ${v.name}.`,
  });
}

/** labelVolume edits the labels of a volume. */
export function labelVolume(volume: api.Volume): Action {
  return define({
    title: `Labels of volume ${volume.name}`,
    label: "Edit labels",
    description: "Labels help you to find volumes, and have no other effect.",
    role: "operator",
    subject: sameVolume(volume),
    fields: [labelsField(volume.labels, "app=db")],
    steps(v) {
      const { operands, set, remove } = labelChange(volume.labels, v.labels);
      return {
        args: args("volume label", [volume.name, ...operands], { remove }),
        request: post<api.VolumeLabels>(apiPath.volumesByNameLabels(volume.name), { set, remove }),
      };
    },
    outcome: () => `The labels of volume ${volume.name} were saved.`,
  });
}

/** limitVolume sets or removes the I/O limits of a volume. */
export function limitVolume(volume: api.Volume): Action {
  return define({
    title: `Limit the I/O of volume ${volume.name}`,
    label: "Set limits",
    description: "I/O above a limit is delayed and does not fail. Leave the fields empty to remove the limits.",
    role: "operator",
    subject: sameVolume(volume),
    fields: [
      {
        name: "iops",
        label: "IOPS",
        kind: "text",
        placeholder: "No limit",
        initial: String(volume.limits?.iops ?? ""),
        check: between(1, 1e9),
      },
      {
        ...rateField,
        label: "Throughput per second",
        help: "Enter a size such as 50M.",
        initial: sizeText(volume.limits?.bytes),
      },
      {
        name: "burst",
        label: "Burst",
        kind: "text",
        placeholder: "10s",
        initial: durationText(volume.limits?.burst_ns),
        help: "An idle volume saves its unused allowance for this long.",
        when: (v) => !!(v.iops.trim() || v.rate.trim()),
        check: checkDuration,
      },
    ],
    steps: (v) => ({
      args: args("volume limit", [volume.name], {
        iops: v.iops,
        rate: v.rate,
        burst: v.burst,
        none: !v.iops && !v.rate,
      }),
      request: post<api.VolumeLimits>(apiPath.volumesByNameLimit(volume.name), {
        iops: Number(v.iops),
        bytes: parseSize(v.rate),
        burst_ns: parseDuration(v.burst),
      }),
    }),
    outcome: () => `The limits of volume ${volume.name} were saved.`,
  });
}

/** setVolumeCache sets the write cache mode of a volume. */
export function setVolumeCache(volume: api.Volume): Action {
  return define({
    title: `Write cache of volume ${volume.name}`,
    label: "Set cache mode",
    description: "You cannot return to write-back while a host is logged in.",
    role: "operator",
    subject: sameVolume(volume),
    fields: [
      {
        name: "mode",
        label: "Mode",
        kind: "select",
        initial: volume.write_through ? "write-through" : "write-back",
        options: [
          { value: "write-back", label: "Write-back: hosts flush when they need durability" },
          { value: "write-through", label: "Write-through: every write is durable" },
        ],
      },
    ],
    steps: (v) => ({
      args: args("volume cache", [volume.name], { mode: v.mode }),
      request: post<api.VolumeCache>(apiPath.volumesByNameCache(volume.name), {
        write_through: v.mode === "write-through",
      }),
    }),
    outcome: (v) => `Volume ${volume.name} is now ${v.mode}.`,
  });
}

/** reserveVolume reserves the disk space of a volume, or makes a reserved volume thin-provisioned. */
export function reserveVolume(volume: Identity & Pick<api.Volume, "reserved">): Action {
  const { name, reserved: off = false } = volume;
  return define({
    title: off ? `Make volume ${name} thin-provisioned` : `Reserve the disk space of volume ${name}`,
    label: off ? "Make thin-provisioned" : "Reserve space",
    description: off
      ? "The replicas free the space that holds no data. Writes can then fail if a disk is full."
      : "Each replica allocates the whole size, so a full disk cannot make writes fail.",
    role: "operator",
    subject: sameVolume(volume),
    steps: () => ({
      args: args("volume reserve", [name], { off }),
      request: post<api.VolumeReserve>(apiPath.volumesByNameReserve(name), { reserved: !off }),
    }),
    outcome: () => `Volume ${name} is ${off ? "thin-provisioned" : "reserved"}.`,
  });
}

/** setMinInSync sets how many replicas every write must reach. */
export function setMinInSync(volume: Identity & Pick<api.Volume, "min_in_sync">): Action {
  return define({
    title: `Minimum of in-sync replicas of volume ${volume.name}`,
    label: "Set minimum in sync",
    description: "Writes wait while fewer replicas are in sync. With 1, a write may exist on only one disk.",
    role: "operator",
    subject: sameVolume(volume),
    fields: [
      {
        name: "replicas",
        label: "Replicas that must be in sync",
        kind: "select",
        initial: String(volume.min_in_sync ?? 1),
        options: choices(["1", "2", "3"]),
      },
    ],
    steps: (v) => ({
      args: args("volume min-in-sync", [volume.name], { replicas: v.replicas }),
      request: post<api.VolumeMinInSync>(apiPath.volumesByNameMinInSync(volume.name), {
        replicas: Number(v.replicas),
      }),
    }),
    outcome: () => `The minimum of volume ${volume.name} was saved.`,
  });
}

/** setDefaults sets or removes the cluster's default number of replicas. */
export function setDefaults(now: Pick<api.Defaults, "replicas">): Action {
  const initial = now.replicas ? String(now.replicas) : "";
  return define({
    title: "Default number of replicas",
    label: "Set default",
    description:
      "New volumes, disks, databases, filesystems and shares get this number, here and in clusteradm. Existing volumes do not change.",
    role: "admin",
    fields: [{ ...replicasOr("Not set"), advanced: false, initial }],
    steps: (v) => ({
      args: args("cluster defaults", [], { replicas: v.replicas, unset: !v.replicas && "replicas" }),
      request: post<api.DefaultsSet>(apiPath.defaults, { replicas: Number(v.replicas) }),
    }),
    outcome: () => "The default was saved.",
  });
}

const checkPaths = { scrub: apiPath.volumesByNameScrub, verify: apiPath.volumesByNameVerify };

function startCheck(verb: keyof typeof checkPaths, label: string, volume: Identity, description: string): Action {
  const { name } = volume;
  return define({
    title: `${label} volume ${name}`,
    label,
    description,
    role: "operator",
    subject: sameVolume(volume),
    fields: [rateField],
    steps: (v) => ({
      args: args(`volume ${verb}`, [name], { rate: v.rate }),
      request: post<api.VolumeScrub>(checkPaths[verb](name), { rate: parseSize(v.rate) }),
    }),
    outcome: () => `The check of volume ${name} has started. The Tasks page shows its progress.`,
  });
}

function stopCheck(verb: keyof typeof checkPaths, noun: string, name: string): Action {
  return define({
    title: `Stop the ${noun} of volume ${name}`,
    label: `Stop ${noun}`,
    description: "Repairs that were already made are kept.",
    role: "operator",
    steps: () => ({
      args: args(`volume ${verb}`, [name], { stop: true }),
      request: post<api.VolumeScrub>(checkPaths[verb](name), { stop: true }),
    }),
    outcome: () => `The ${noun} of volume ${name} was stopped.`,
  });
}

/** scrubVolume verifies all checksums of a volume in the background. */
export function scrubVolume(volume: Identity): Action {
  return startCheck(
    "scrub",
    "Scrub",
    volume,
    "A scrub verifies all checksums in the background, and repairs damaged blocks from another replica.",
  );
}

/** stopScrub stops the scrub of a volume. */
export function stopScrub(volume: { name: string }): Action {
  return stopCheck("scrub", "scrub", volume.name);
}

/** verifyVolume compares the replicas of a volume in the background. */
export function verifyVolume(volume: Identity): Action {
  return startCheck(
    "verify",
    "Verify",
    volume,
    "The cluster compares the in-sync replicas in the background. Where they differ, the data of the majority wins.",
  );
}

/** stopVerify stops the comparison of a volume's replicas. */
export function stopVerify(volume: { name: string }): Action {
  return stopCheck("verify", "verification", volume.name);
}

/** handoverVolume moves the primary of a volume to another in-sync replica. */
export function handoverVolume(volume: api.Volume): Action {
  return define({
    title: `Hand over volume ${volume.name}`,
    label: "Hand over",
    description: "Another node becomes the primary. Hosts with multipath see a pause of less than a second.",
    role: "operator",
    subject: sameVolume(volume),
    fields: [
      {
        name: "to",
        label: "New primary",
        kind: "select",
        options: [automatic, ...choices((volume.isr ?? []).filter((n) => n !== volume.primary))],
        source: volume.lv ? nodesWith("storage", [volume.primary]) : undefined,
      },
      {
        name: "stay",
        label: "Prefer this node",
        kind: "checkbox",
        help: "The primary returns to this node after a failover.",
        when: (v) => v.to !== "" && !volume.lv,
      },
      {
        name: "force",
        label: "Hand over even if a host has no path to the new primary",
        kind: "checkbox",
        advanced: true,
        help: "The I/O of such a host fails until it has a path.",
      },
    ],
    steps: (v) => ({
      args: args("volume handover", [volume.name], { to: v.to, stay: !!v.stay, force: !!v.force }),
      request: post<api.VolumeHandover>(apiPath.volumesByNameHandover(volume.name), {
        to: v.to,
        stay: !!v.stay,
        force: !!v.force,
      }),
    }),
    outcome: () => `Volume ${volume.name} has a new primary.`,
  });
}

/** forcePromote promotes a replica that may be missing data. */
export function forcePromote(volume: api.Volume): Action {
  const replicas = volume.members ?? [];
  return define({
    title: `Force-promote a replica of volume ${volume.name}`,
    label: "Force-promote",
    description: "Use this only if no in-sync replica will return.",
    role: "admin",
    subject: sameVolume(volume),
    danger: true,
    fields: [
      {
        name: "node",
        label: "Replica",
        kind: "select",
        required: true,
        options: replicas.map((r) => ({
          value: r.node,
          label: `${r.node} (${r.lacks ? `is missing ${r.lacks}` : r.state})`,
        })),
      },
      reasonField("Reason", "The other server room has burned down"),
      {
        name: "give_up",
        label: "Discard the newer replicas on",
        kind: "multi",
        advanced: true,
        options: choices(replicas.map((r) => r.node)),
        help: "Writes that only these running nodes have are lost.",
      },
      {
        name: "force",
        label: "Promote even if the volume is in use",
        kind: "checkbox",
        advanced: true,
        help: "Reset the hosts first, because their cached data would corrupt the older contents.",
      },
    ],
    confirm: {
      word: volume.name,
      warning: "All writes that were acknowledged after this replica fell behind are lost permanently.",
    },
    steps: (v) => ({
      args: args("volume force-promote", [volume.name], {
        node: v.node,
        reason: v.reason,
        "give-up": v.give_up,
        force: !!v.force,
        confirm: volume.name,
      }),
      request: post<api.VolumeForce>(apiPath.volumesByNameForce(volume.name), {
        node: v.node,
        reason: v.reason,
        give_up: v.give_up,
        force: !!v.force,
        confirm: v.confirm,
        epoch: volume.epoch,
      }),
    }),
    outcome: (v) => `The replica on ${v.node} is now the primary of volume ${volume.name}.`,
  });
}

const retentionWarning =
  "The data is erased after the retention time, which is one day by default, or sooner if a node needs the space.";

/** deleteVolume deletes a volume, which can be undeleted for a while. */
export function deleteVolume(volume: Identity): Action {
  return define({
    title: `Delete volume ${volume.name}`,
    label: "Delete",
    description: "The volume must have no LUN and must not be attached to a host. Its snapshots are deleted with it.",
    role: "admin",
    subject: sameVolume(volume),
    danger: true,
    confirm: { word: volume.name, warning: retentionWarning },
    steps: () => ({ args: args("volume delete", [volume.name]), request: del(apiPath.volumesByName(volume.name)) }),
    outcome: () => `Volume ${volume.name} was deleted.`,
  });
}

/** deleteVolumes deletes several volumes. A clone goes before its source, which it would keep from being deleted. */
export function deleteVolumes(volumes: (Identity & Pick<api.Volume, "clone">)[]): Action {
  const clonesFirst = [...volumes].sort((a, b) => Number(!a.clone) - Number(!b.clone));
  return batch({
    noun: "volume",
    verb: "Delete",
    done: "deleted",
    description:
      "A volume that has a LUN or is attached to a host stays. The snapshots of a volume are deleted with it.",
    warning: retentionWarning,
    parts: clonesFirst.map((v) => [v.name, deleteVolume(v)]),
  });
}

/** undeleteVolume restores a deleted volume. */
export function undeleteVolume(volume: Pick<api.DeletedVolume, "name" | "uuid">): Action {
  return define({
    title: `Undelete volume ${volume.name}`,
    label: "Undelete",
    description: "The volume gets back its data and its WWID, but not its LUNs.",
    role: "operator",
    fields: [
      {
        name: "as",
        label: "New name",
        kind: "text",
        placeholder: volume.name,
        help: "Leave the field empty to keep the name.",
      },
    ],
    steps: (v) => ({
      args: args("volume undelete", [volume.uuid], { as: v.as }),
      request: post<api.VolumeUndelete>(apiPath.deletedVolumesByNameUndelete(volume.uuid), {
        as: v.as,
        request_id: "",
      }),
    }),
    outcome: (v) => `Volume ${v.as || volume.name} was restored.`,
  });
}

/** eraseVolume erases a deleted volume. It names the volume by its UUID, because the name may be in use again. */
export function eraseVolume(volume: api.DeletedVolume): Action {
  return define({
    title: `Erase the deleted volume ${volume.name}`,
    label: "Erase now",
    description: "The nodes free the space of the replicas.",
    role: "admin",
    danger: true,
    confirm: { word: volume.uuid, warning: "The data is lost permanently, and the volume can no longer be undeleted." },
    steps: () => ({
      args: args("volume delete", [volume.uuid], { now: true }),
      request: del(apiPath.deletedVolumesByName(volume.uuid)),
    }),
    outcome: () => `Volume ${volume.name} was erased.`,
  });
}

function newReplicaField(volume: api.Volume): Field {
  return {
    name: "node",
    label: "Node",
    kind: "select",
    options: [automatic],
    source: nodesWith("storage", volume.replicas ?? []),
  };
}

/** addReplica adds a replica to a volume. */
export function addReplica(volume: api.Volume): Action {
  return define({
    title: `Add a replica to volume ${volume.name}`,
    label: "Add replica",
    description: "The volume stays available while the new replica is synchronized.",
    role: "operator",
    subject: sameVolume(volume),
    fields: [newReplicaField(volume)],
    steps: (v) => ({
      args: args("volume replica add", [volume.name, v.node]),
      request: post<api.ReplicaAdd>(apiPath.volumesByNameReplicas(volume.name), { node: v.node }),
    }),
    outcome: () => `The new replica of volume ${volume.name} is being synchronized.`,
  });
}

/** replaceReplica moves the replica on a node to another node. */
export function replaceReplica(volume: api.Volume, node: string): Action {
  return define({
    title: `Move the replica of volume ${volume.name} away from ${node}`,
    label: "Move replica",
    description: "The old replica is removed only after the new one is in sync.",
    role: "operator",
    subject: sameVolume(volume),
    fields: [newReplicaField(volume)],
    steps: (v) => ({
      args: args("volume replica replace", [volume.name, node, v.node]),
      request: post<api.ReplicaAdd>(apiPath.volumesByNameReplicas(volume.name), { node: v.node, replaces: node }),
    }),
    outcome: () => `The replica on ${node} is being replaced.`,
  });
}

/** removeReplica erases the replica on a node. */
export function removeReplica(volume: api.Volume, node: string): Action {
  return define({
    title: `Remove the replica of volume ${volume.name} from ${node}`,
    label: "Remove replica",
    description: "To keep the redundancy, move the replica instead.",
    role: "operator",
    subject: sameVolume(volume),
    danger: true,
    confirm: {
      word: volume.name,
      warning: `The replica on ${node} is erased, so the volume survives one failure less.`,
    },
    steps: () => ({
      args: args("volume replica remove", [volume.name, node]),
      request: del(apiPath.volumesByNameReplicasByNode(volume.name, node)),
    }),
    outcome: () => `The replica on ${node} was removed.`,
  });
}
