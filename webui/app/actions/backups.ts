// The actions on backups of volumes and on their repositories.

import type * as api from "../api.gen";
import type { Action, Values } from "./action";
import { args, define, del, post, route } from "./define";
import {
  encryptField,
  type Named,
  nameField,
  namesOf,
  nodesWith,
  rateField,
  repositoryField,
  sameReplicasField,
} from "./fields";
import { parseSize, words } from "./parse";

type Backup = Pick<api.Backup, "id" | "repository" | "volume">;

const isS3 = (v: Values) => /^\s*https?:/i.test(v.location ?? "");
const optionalRate = { ...rateField, advanced: true };

/** addRepository adds a directory or an S3 bucket as a place for backups. */
export function addRepository(): Action {
  return define<api.Repository>({
    title: "Add a backup repository",
    label: "Add repository",
    description:
      "The directory or bucket must exist. If it holds backups, even those of another cluster, you can restore them.",
    role: "admin",
    fields: [
      nameField("offsite"),
      {
        name: "location",
        label: "Location",
        kind: "text",
        required: true,
        placeholder: "/mnt/backup",
        help: "Enter a directory that the storage nodes share, or https://HOST/BUCKET for S3.",
      },
      { name: "access_key", label: "Access key", kind: "text", required: true, when: isS3 },
      { name: "secret_key", label: "Secret key", kind: "password", required: true, when: isS3 },
      {
        name: "passphrase",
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
      {
        name: "region",
        label: "Region",
        kind: "text",
        advanced: true,
        placeholder: "As the server reports",
        when: isS3,
      },
      {
        name: "ca",
        label: "Trusted certificates (PEM)",
        kind: "lines",
        advanced: true,
        placeholder: "Those of the system",
        when: isS3,
      },
      { name: "session_token", label: "Session token", kind: "password", advanced: true, when: isS3 },
      { name: "proxy", label: "HTTP proxy", kind: "text", advanced: true, placeholder: "None", when: isS3 },
      { name: "virtual_hosted", label: "Use virtual-hosted addressing", kind: "checkbox", advanced: true, when: isS3 },
      {
        name: "nodes",
        label: "Nodes",
        kind: "multi",
        advanced: true,
        source: nodesWith("storage"),
        help: "All storage nodes access the repository unless you select some.",
      },
    ],
    steps: (v) => ({
      args: args("backup repository add", [v.name, v.location], {
        "access-key": v.access_key,
        "secret-key-file": v.secret_key && "secret-key.txt",
        "passphrase-file": v.passphrase && "passphrase.txt",
        region: v.region,
        "ca-file": v.ca && "ca.pem",
        "session-token-file": v.session_token && "session-token.txt",
        proxy: v.proxy,
        "virtual-hosted": !!v.virtual_hosted,
        node: words(v.nodes),
      }),
      request: post<api.RepositoryAdd>("/v1/backup-repositories", {
        name: v.name,
        location: v.location,
        access_key: v.access_key,
        secret_key: v.secret_key,
        passphrase: v.passphrase,
        region: v.region,
        ca: v.ca,
        session_token: v.session_token,
        proxy: v.proxy,
        virtual_hosted: !!v.virtual_hosted,
        nodes: words(v.nodes),
      }),
    }),
    outcome: (v, { created }) => `${created ? "The new, empty" : "The existing"} repository ${v.name} was added.`,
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
      request: del(route`/v1/backup-repositories/${name}`),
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
        source: namesOf("/v1/volumes"),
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
      request: post<api.BackupCreate>(route`/v1/backup-repositories/${v.repository}/backups`, {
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
      request: post<api.BackupVerify>(route`/v1/backup-repositories/${b.repository}/backups/${b.id}/verify`, {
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
      request: post<api.BackupRestore>(route`/v1/backup-repositories/${b.repository}/backups/${b.id}/restore`, {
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
        source: namesOf("/v1/volumes"),
      },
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
        force: !!v.force,
        "skip-damaged": !!v.skip_damaged,
        rate: v.rate,
      }),
      request: post<api.BackupRestoreInPlace>(
        route`/v1/backup-repositories/${b.repository}/backups/${b.id}/restore-in-place`,
        { volume: v.volume, force: !!v.force, skip_damaged: !!v.skip_damaged, rate: parseSize(v.rate), request_id: "" },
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
      request: post<api.BackupRemove>(route`/v1/backup-repositories/${b.repository}/backups/${b.id}/remove`, {
        dependents: !!v.dependents,
        other_cluster: !!v.other,
      }),
    }),
    outcome: () => "The deletion has started.",
  });
}

/** stopBackupJob stops a backup, verification, restore or deletion. */
export function stopBackupJob({ id }: Pick<api.BackupJob, "id">): Action {
  return define({
    title: `Stop job ${id}`,
    label: "Stop",
    description: "The job's incomplete backup or volume is deleted.",
    role: "operator",
    steps: () => ({ args: args("backup job stop", [id]), request: post(route`/v1/backup-jobs/${id}/stop`) }),
    outcome: () => "The job is stopping.",
  });
}
