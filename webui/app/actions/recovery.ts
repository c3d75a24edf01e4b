// The decisions that the cluster leaves to an administrator after a fault.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action } from "./action";
import { args, define, del, post } from "./define";
import { choices, sameVolume } from "./fields";

type Identity = Pick<api.Volume, "name" | "uuid">;
type Lost = Pick<api.LostVolume, "name" | "uuid" | "set_aside">;

/** adoptVolume turns replica files that the cluster state does not have into a volume. */
export function adoptVolume({ name, uuid, set_aside: aside }: Lost): Action {
  const naming = aside
    ? { required: true, initial: `${name.slice(0, 40)}-${uuid.slice(0, 8)}`, help: "The replica needs a new name." }
    : { placeholder: name, help: "Leave the field empty to keep the name." };
  return define<api.Volume>({
    title: `Adopt ${name || uuid} as a volume`,
    label: "Adopt",
    description: "The data becomes a volume, which you can then attach or export. Nothing is overwritten.",
    role: "admin",
    fields: [{ name: "as", label: "Name", kind: "text", ...naming }],
    steps: (v) => ({
      args: args("volume adopt", [uuid], { as: v.as }),
      request: post<api.VolumeAdopt>(apiPath.lostVolumesByNameAdopt(uuid), { as: v.as, request_id: "" }),
    }),
    outcome: (_, volume) => `Volume ${volume.name} was adopted.`,
  });
}

/** recoverFromSpareCopy replaces the contents of a volume with those of a spare copy. */
export function recoverFromSpareCopy({ volume, from }: Pick<api.RecoverySource, "volume" | "from">): Action {
  return define({
    title: `Continue volume ${volume} from spare copy ${from}`,
    label: "Recover",
    description: "The volume keeps its WWID and its LUNs. Its current contents become a spare copy.",
    role: "admin",
    danger: true,
    fields: [
      {
        name: "force",
        label: "Recover even if the volume is in use",
        kind: "checkbox",
        advanced: true,
        help: "Reset the hosts first, because their cached data would corrupt the other contents.",
      },
    ],
    confirm: { word: volume, warning: "Hosts will see the data of the spare copy." },
    steps: (v) => ({
      args: args("volume recover", [volume], { from, force: !!v.force, confirm: volume }),
      request: post<api.VolumeRecover>(apiPath.recoveryByName(volume), { from, force: !!v.force }),
    }),
    outcome: () => `Volume ${volume} continues from the spare copy.`,
  });
}

/** discardReplica erases a set-aside replica. */
export function discardReplica({ name, uuid }: Lost): Action {
  return define({
    title: `Erase the set-aside replica ${name || uuid}`,
    label: "Erase",
    description: "To look at its data first, adopt the replica instead.",
    role: "admin",
    danger: true,
    confirm: { word: uuid, warning: "The writes that only this replica has are lost permanently." },
    steps: () => ({ args: args("volume discard", [uuid]), request: del(apiPath.lostVolumesByName(uuid)) }),
    outcome: () => "The set-aside replica was erased.",
  });
}

/** acceptVolume lets hosts use a volume whose import or restore has not completed. */
export function acceptVolume(volume: Identity): Action {
  return define({
    title: `Accept the incomplete volume ${volume.name}`,
    label: "Accept as it is",
    description: "Hosts can then use the volume. Check its filesystem or database first.",
    role: "admin",
    subject: sameVolume(volume),
    danger: true,
    confirm: { word: volume.name, warning: "A part of the data may be missing." },
    steps: () => ({
      args: args("volume accept", [volume.name]),
      request: post(apiPath.volumesByNameAccept(volume.name)),
    }),
    outcome: () => `Hosts can use volume ${volume.name}.`,
  });
}

/** chooseReplica overwrites the blocks in which the replicas differ with those of one replica. */
export function chooseReplica(volume: Identity & Pick<api.Volume, "isr">): Action {
  return define({
    title: `Choose the correct replica of volume ${volume.name}`,
    label: "Overwrite the others",
    description: "The cluster compares the replicas, and uses the data of this one wherever they differ.",
    role: "admin",
    subject: sameVolume(volume),
    danger: true,
    fields: [
      { name: "from", label: "Correct replica", kind: "select", required: true, options: choices(volume.isr ?? []) },
    ],
    confirm: { word: volume.name, warning: "The differing blocks of the other replicas are overwritten." },
    steps: (v) => ({
      args: args("volume verify", [volume.name], { from: v.from }),
      request: post<api.VolumeScrub>(apiPath.volumesByNameVerify(volume.name), { from: v.from }),
    }),
    outcome: () => `The replicas of volume ${volume.name} are being compared. The Tasks page shows the progress.`,
  });
}

/** acceptBlocks resolves the blocks that could not be verified after a crash. */
export function acceptBlocks(volume: Identity): Action {
  return define({
    title: `Resolve the unverified blocks of volume ${volume.name}`,
    label: "Accept blocks",
    description: "Check the filesystem or database on the volume first.",
    role: "admin",
    subject: sameVolume(volume),
    danger: true,
    fields: [
      {
        name: "accept",
        label: "Version to keep",
        kind: "select",
        required: true,
        options: [
          { value: "current", label: "The blocks that hosts read now" },
          { value: "kept", label: "The blocks that were kept from another replica" },
        ],
      },
    ],
    confirm: { word: volume.name, warning: "The other version of the blocks is lost." },
    steps: (v) => ({
      args: args("volume verify", [volume.name], { accept: v.accept }),
      request: post<api.VolumeScrub>(apiPath.volumesByNameVerify(volume.name), { accept: v.accept }),
    }),
    outcome: () => `The blocks of volume ${volume.name} were accepted.`,
  });
}

/** resumeErasure ends the pause of automatic erasure. The server refuses if the list has changed. */
export function resumeErasure({ plan, items }: Pick<api.Erasures, "plan" | "items">): Action {
  return define({
    title: "Resume automatic erasure",
    label: "Resume erasure",
    description: `First repeat the changes that the restore or the forced quorum has lost. Number of waiting erasures: ${items?.length ?? 0}.`,
    role: "admin",
    danger: true,
    steps: () => ({ args: args("erasure resume"), request: post<api.ErasureResume>(apiPath.erasuresResume, { plan }) }),
    outcome: () => "Automatic erasure is resumed.",
  });
}
