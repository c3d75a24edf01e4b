// The actions on backups of volumes and on their repositories.

import type * as api from "../api.gen";
import { APIError } from "../data/client";
import * as apiPath from "../paths.gen";
import type { Action, Field, Values } from "./action";
import { batch } from "./batch";
import { args, define, del, post } from "./define";
import {
  encryptField,
  type Named,
  nameField,
  nodesWith,
  rateField,
  repositoryField,
  sameReplicasField,
  volumesExcept,
} from "./fields";
import { parseSize } from "./parse";
import { editSettings, givenSettings, type Setting, withFlags } from "./settings";

type Backup = Pick<api.Backup, "id" | "repository" | "volume">;

const isS3 = (v: Values) => /^\s*https?:/i.test(v.location ?? "");
const optionalRate = { ...rateField, advanced: true };

function locationField(initial?: string): Field {
  return {
    name: "location",
    label: "Location",
    kind: "text",
    required: true,
    initial,
    placeholder: "/mnt/backup",
    help: "Enter a directory that the storage nodes share, or https://HOST/BUCKET for S3.",
  };
}

/** accessSettings returns the settings with which the nodes reach a new or an existing repository. */
function accessSettings(old?: api.Repository): Setting[] {
  const kept = old && "Unchanged";
  const forS3: Setting[] = [
    { name: "access_key", flag: "access-key", label: "Access key", kind: "text", required: !old, placeholder: kept },
    {
      name: "secret_key",
      flag: "secret-key-file",
      file: "secret-key.txt",
      label: "Secret key",
      kind: "password",
      required: true,
      when: (v) => isS3(v) && (!old || !!v.access_key.trim()),
    },
    {
      name: "region",
      flag: "region",
      label: "Region",
      kind: "text",
      advanced: true,
      initial: old?.region,
      placeholder: "As the server reports",
    },
    {
      name: "ca",
      flag: "ca-file",
      file: "ca.pem",
      label: "Trusted certificates (PEM)",
      kind: "lines",
      advanced: true,
      placeholder: kept ?? "Those of the system",
    },
    {
      name: "session_token",
      flag: "session-token-file",
      file: "session-token.txt",
      label: "Session token",
      kind: "password",
      advanced: true,
      placeholder: kept,
      help: old && "New keys replace the stored session token, so enter the token that belongs to them.",
    },
    {
      name: "proxy",
      flag: "proxy",
      label: "HTTP proxy",
      kind: "text",
      advanced: true,
      initial: old?.proxy,
      placeholder: "None",
    },
    {
      name: "virtual_hosted",
      flag: "virtual-hosted",
      label: "Use virtual-hosted addressing",
      kind: "checkbox",
      advanced: true,
      initial: old?.virtual_hosted ? "on" : "",
    },
  ];
  return [
    ...forS3.map((setting) => ({ when: isS3, ...setting })),
    {
      name: "nodes",
      flag: "node",
      label: "Nodes",
      kind: "multi",
      advanced: !old?.nodes,
      initial: old?.nodes?.join(","),
      source: nodesWith("storage"),
      help: "All storage nodes access the repository unless you select some.",
    },
  ];
}

/** addRepository adds a directory or an S3 bucket as a place for backups. */
export function addRepository(): Action {
  const fields: (Field | Setting)[] = [
    nameField("offsite"),
    locationField(),
    ...accessSettings(),
    {
      name: "passphrase",
      flag: "passphrase-file",
      file: "passphrase.txt",
      label: "Passphrase",
      kind: "password",
      placeholder: "No encryption",
      help: "Encrypted volumes need a passphrase. Keep it outside the cluster, because a restore elsewhere needs it.",
    },
    {
      name: "again",
      label: "Repeat the passphrase",
      kind: "password",
      required: true,
      when: (v) => !!v.passphrase,
      check: (text, v) => (text === v.passphrase ? undefined : "The passphrases differ."),
    },
  ];
  return define<api.Repository>({
    title: "Add a backup repository",
    label: "Add repository",
    description:
      "The directory or bucket must exist. If it holds backups, even those of another cluster, you can restore them.",
    role: "admin",
    fields,
    steps(v) {
      const { flags, body } = givenSettings(fields, v);
      return {
        args: withFlags("backup repository add", [v.name, v.location], flags),
        request: post<api.RepositoryAdd>(apiPath.backupRepositories, { name: v.name, location: v.location, ...body }),
      };
    },
    outcome: (v, { created }) => `${created ? "The new, empty" : "The existing"} repository ${v.name} was added.`,
  });
}

/** editRepository changes how the cluster reaches a repository. */
export function editRepository(old: api.Repository): Action {
  return editSettings({
    noun: "repository",
    name: old.name,
    command: "backup repository edit",
    path: apiPath.backupRepositoriesByName(old.name),
    description:
      "Move the backups before you change the location. Another S3 server or proxy needs the keys again. The passphrase cannot change.",
    role: "admin",
    fields: [{ ...locationField(old.location), flag: "location" }, ...accessSettings(old)],
  });
}

/** removeRepository makes the cluster forget a repository. */
export function removeRepository({ name }: Named): Action {
  return define({
    title: `Remove repository ${name}`,
    label: "Remove",
    description: "The backups stay at their location.",
    role: "admin",
    danger: true,
    confirm: { word: name, warning: "If the repository is encrypted, you need its passphrase to add it again." },
    steps: () => ({
      args: args("backup repository remove", [name]),
      request: del(apiPath.backupRepositoriesByName(name)),
    }),
    outcome: () => `Repository ${name} was removed.`,
  });
}

/** createBackup backs up a volume or a snapshot. The form asks for what is not given. */
export function createBackup({
  repository,
  volume,
  snapshot,
}: {
  repository?: string;
  volume?: string;
  snapshot?: string;
}): Action {
  const at = snapshot ? `@${snapshot}` : "";
  return define({
    title: `Back up ${volume ? volume + at : "a volume"}`,
    label: "Back up",
    description: "The volume stays in use. After its first backup, only the changed blocks are stored.",
    role: "operator",
    fields: [
      {
        name: "volume",
        label: "Volume",
        kind: "select",
        required: true,
        source: volumesExcept(),
        when: () => !volume,
      },
      { ...repositoryField, initial: repository },
      { name: "full", label: "Write a full backup", kind: "checkbox", advanced: true },
      { name: "verify", label: "Read the backup back and check it", kind: "checkbox", advanced: true },
      optionalRate,
    ],
    steps: (v) => ({
      args: args("backup create", [v.repository, (volume ?? v.volume) + at], {
        full: !!v.full,
        verify: !!v.verify,
        rate: v.rate,
      }),
      request: post<api.BackupCreate>(apiPath.backupRepositoriesByNameBackups(v.repository), {
        volume: volume ?? v.volume,
        snapshot,
        full: !!v.full,
        verify: !!v.verify,
        rate: parseSize(v.rate),
        request_id: "",
      }),
    }),
    outcome: () => "The backup has started. The Backups page shows its progress.",
  });
}

/** verifyBackup checks that a backup can be restored. */
export function verifyBackup(b: Backup): Action {
  return define({
    title: `Verify backup ${b.id}`,
    label: "Verify",
    description: "The cluster reads and checks this backup and all backups that it depends on.",
    role: "operator",
    fields: [rateField],
    steps: (v) => ({
      args: args("backup verify", [b.repository, b.id], { rate: v.rate }),
      request: post<api.BackupVerify>(apiPath.backupRepositoriesByNameBackupsByIdVerify(b.repository, b.id), {
        rate: parseSize(v.rate),
        request_id: "",
      }),
    }),
    outcome: () => "The verification has started.",
  });
}

/** restoreBackup restores a backup into a new volume. */
export function restoreBackup(b: Backup): Action {
  return define({
    title: `Restore backup ${b.id}`,
    label: "Restore",
    description: "The backup is restored into a new volume, which hosts can use when it is complete.",
    role: "operator",
    fields: [
      { ...nameField(`${b.volume ?? "data"}-restored`), label: "Name of the new volume" },
      sameReplicasField,
      { ...encryptField, help: "The backup of an encrypted volume always becomes an encrypted volume." },
      {
        name: "skip_damaged",
        label: "Continue past damaged and missing objects",
        kind: "checkbox",
        advanced: true,
        help: "Lost ranges hold older data or zeroes. If there are any, you must accept the volume before hosts can use it.",
      },
      {
        name: "tenant",
        label: "Tenant",
        kind: "text",
        advanced: true,
        placeholder: "As the original",
        help: "Only an administrator can choose the tenant. The name of the volume must be TENANT.NAME.",
      },
      optionalRate,
    ],
    steps: (v) => ({
      args: args("backup restore", [b.repository, b.id, v.name], {
        replicas: v.replicas,
        encrypt: !!v.encrypt,
        "skip-damaged": !!v.skip_damaged,
        tenant: v.tenant,
        rate: v.rate,
      }),
      request: post<api.BackupRestore>(apiPath.backupRepositoriesByNameBackupsByIdRestore(b.repository, b.id), {
        volume: v.name,
        replicas: Number(v.replicas),
        encrypted: !!v.encrypt,
        skip_damaged: !!v.skip_damaged,
        tenant: v.tenant,
        rate: parseSize(v.rate),
        request_id: "",
      }),
    }),
    outcome: (v) => `The restore into volume ${v.name} has started.`,
  });
}

/** restoreBackupInPlace restores a backup under the identity of its volume. */
export function restoreBackupInPlace(b: Backup): Action {
  return define({
    title: `Restore backup ${b.id} in place`,
    label: "Restore in place",
    description:
      "When the restore is complete, it takes the name, the WWID, the LUNs and the schedules of the volume. " +
      "The previous contents are kept as another volume.",
    role: "admin",
    danger: true,
    fields: [
      {
        name: "volume",
        label: "Volume",
        kind: "text",
        required: true,
        initial: b.volume,
        source: volumesExcept(),
      },
      { ...sameReplicasField, help: "Choose fewer replicas if too few storage nodes are online." },
      {
        name: "force",
        label: "Replace the volume even if it is in use",
        kind: "checkbox",
        advanced: true,
        help: "A host that has the volume mounted will corrupt it.",
      },
      {
        name: "skip_damaged",
        label: "Continue past damaged and missing objects",
        kind: "checkbox",
        advanced: true,
        help: "If data is lost, the job lists the ranges and replaces nothing. Repeat the restore to accept them.",
      },
      optionalRate,
    ],
    confirm: { word: b.id, warning: "Hosts will see the volume as it was at the backup." },
    steps: (v) => ({
      args: args("backup restore", [b.repository, b.id, v.volume], {
        "in-place": true,
        replicas: v.replicas,
        force: !!v.force,
        "skip-damaged": !!v.skip_damaged,
        rate: v.rate,
      }),
      request: post<api.BackupRestoreInPlace>(
        apiPath.backupRepositoriesByNameBackupsByIdRestoreInPlace(b.repository, b.id),
        {
          volume: v.volume,
          replicas: Number(v.replicas),
          force: !!v.force,
          skip_damaged: !!v.skip_damaged,
          rate: parseSize(v.rate),
          request_id: "",
        },
      ),
    }),
    outcome: (v) => `The restore of volume ${v.volume} has started.`,
  });
}

/** removeBackup deletes a backup. */
export function removeBackup(b: Backup): Action {
  return define({
    title: `Delete backup ${b.id}`,
    label: "Delete",
    description: "A backup on which incremental backups depend can be deleted only together with them.",
    role: "admin",
    danger: true,
    fields: [
      { name: "dependents", label: "Also delete the backups that depend on it", kind: "checkbox" },
      { name: "other", label: "Delete it even if another cluster may be adding to its chain", kind: "checkbox" },
    ],
    confirm: { word: b.id, warning: "The backup is deleted permanently." },
    steps: (v) => ({
      args: args("backup remove", [b.repository, b.id], { dependents: !!v.dependents, "other-cluster": !!v.other }),
      request: post<api.BackupRemove>(apiPath.backupRepositoriesByNameBackupsByIdRemove(b.repository, b.id), {
        dependents: !!v.dependents,
        other_cluster: !!v.other,
      }),
    }),
    outcome: () => "The deletion has started.",
  });
}

/** deletionPolls is how often untilDeleted reads a job, with pauses of 250 ms. */
const deletionPolls = 480;

/** untilDeleted returns a removeBackup that ends with its job, and fails if the job does. */
function untilDeleted(b: Backup): Action {
  const action = removeBackup(b);
  return {
    ...action,
    run: (values, send) =>
      action.run(values, async (request) => {
        let job = await send<api.BackupJob>(request);
        const { warning } = job;
        for (let i = 0; job.state === "running" || job.state === "waiting"; i++) {
          if (i === deletionPolls) {
            throw new APIError({
              code: "timeout",
              message: `job ${job.id} is still deleting it; see the list of jobs`,
            });
          }
          await new Promise((resolve) => setTimeout(resolve, 250));
          job = await send<api.BackupJob>({ method: "GET", path: apiPath.backupJobsById(job.id) });
        }
        if (job.state === "failed" || job.state === "stopped") throw new Error(job.why || "its job was stopped");
        return { warning } as never;
      }),
  };
}

/** removeBackups deletes several backups. An incremental backup goes before the backup that it depends on. */
export function removeBackups(backups: (Backup & Pick<api.Backup, "parent">)[]): Action {
  const depth = (b: (typeof backups)[number] | undefined, limit = backups.length): number =>
    b && limit > 0
      ? 1 +
        depth(
          backups.find(({ id }) => id === b.parent),
          limit - 1,
        )
      : 0;
  return batch({
    noun: "backup",
    verb: "Delete",
    done: "deleted",
    description: "A backup stays if an incremental backup that you have not selected depends on it.",
    warning: "The backups are deleted permanently.",
    parts: [...backups]
      .sort((a, b) => depth(b) - depth(a))
      .map((b) => [b.volume ? `${b.id} of ${b.volume}` : b.id, untilDeleted(b)]),
  });
}

/** stopBackupJob stops a backup, verification, restore or deletion. */
export function stopBackupJob({ id }: Pick<api.BackupJob, "id">): Action {
  return define({
    title: `Stop job ${id}`,
    label: "Stop",
    description: "The job's incomplete backup or volume is deleted.",
    role: "operator",
    steps: () => ({ args: args("backup job stop", [id]), request: post(apiPath.backupJobsByIdStop(id)) }),
    outcome: () => "The job is stopping.",
  });
}
