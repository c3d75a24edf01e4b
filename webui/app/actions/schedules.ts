// The actions on schedules.

import type * as api from "../api.gen";
import type { Action, Field, Role } from "./action";
import { args, define, del, post, route } from "./define";
import { choices, nameField, rateField, repositoryField } from "./fields";
import { between, checkPath, checkSize, parseSize, words } from "./parse";

function whenFields(initial: string): Field[] {
  return [
    {
      name: "when",
      label: "When",
      kind: "text",
      required: true,
      initial,
      options: choices(["hourly", "daily 02:30", "sunday 03:00", "monthly 03:00", "every 6h"]),
      help: 'Enter "daily 02:30", "sunday 03:00", "monthly", "every 6h" or a cron expression.',
    },
    {
      name: "zone",
      label: "Time zone",
      kind: "text",
      required: true,
      initial: Intl.DateTimeFormat().resolvedOptions().timeZone,
    },
  ];
}

const volumesField: Field = {
  name: "volumes",
  label: "Volumes",
  kind: "lines",
  placeholder: "All volumes",
  help: "Enter one name on each line.",
};

function countField(name: string, label: string, max: number, initial?: string): Field {
  return {
    name,
    label,
    kind: "text",
    initial,
    required: !!initial,
    advanced: !initial,
    check: between(initial ? 1 : 0, max),
  };
}

/** scheduleSnapshots adds a schedule that takes snapshots. */
export function scheduleSnapshots(): Action {
  return define({
    title: "Schedule snapshots",
    label: "Schedule snapshots",
    description: "Each run takes a snapshot of the volumes, and removes the schedule's expired snapshots.",
    role: "operator",
    fields: [
      nameField("hourly"),
      ...whenFields("hourly"),
      volumesField,
      countField("keep", "Newest snapshots to keep", 250, "24"),
      countField("daily", "Days for which to keep the last snapshot", 250),
      countField("weekly", "Weeks for which to keep the last snapshot", 250),
      countField("monthly", "Months for which to keep the last snapshot", 250),
      {
        name: "selector",
        label: "Only volumes with these labels",
        kind: "text",
        advanced: true,
        placeholder: "app=shop",
        when: (v) => !v.volumes?.trim(),
      },
      { name: "together", label: "Take all snapshots at the same point", kind: "checkbox", advanced: true },
    ],
    steps: (v) => ({
      args: args("schedule add snapshot", [v.name], {
        when: v.when,
        "time-zone": v.zone,
        volume: words(v.volumes),
        selector: v.selector,
        together: !!v.together,
        keep: v.keep,
        "keep-daily": v.daily,
        "keep-weekly": v.weekly,
        "keep-monthly": v.monthly,
      }),
      request: post<api.ScheduleCreate>("/v1/schedules", {
        name: v.name,
        when: v.when,
        time_zone: v.zone,
        snapshot: {
          volumes: words(v.volumes),
          selector: v.selector,
          together: !!v.together,
          keep: Number(v.keep),
          keep_daily: Number(v.daily),
          keep_weekly: Number(v.weekly),
          keep_monthly: Number(v.monthly),
        },
      }),
    }),
    outcome: (v) => `Schedule ${v.name} was added.`,
  });
}

/** scheduleBackups adds a schedule that backs up volumes. */
export function scheduleBackups(): Action {
  return define({
    title: "Schedule backups of volumes",
    label: "Schedule volume backups",
    description: "Each run backs up the volumes one after another, and deletes the schedule's expired backups.",
    role: "admin",
    fields: [
      nameField("nightly"),
      repositoryField,
      ...whenFields("daily 02:00"),
      volumesField,
      countField("keep", "Backups to keep for each volume", 100000, "14"),
      { ...countField("daily", "Days for which to keep the last backup", 1000), advanced: true },
      { ...countField("weekly", "Weeks for which to keep the last backup", 1000), advanced: true },
      { ...countField("monthly", "Months for which to keep the last backup", 1000), advanced: true },
      { ...countField("full", "Backups from one full backup to the next", 100000, "14"), advanced: true },
      { name: "together", label: "Back up all volumes from one snapshot", kind: "checkbox", advanced: true },
      { name: "verify", label: "Read each backup back and check it", kind: "checkbox", advanced: true },
      { ...rateField, advanced: true },
    ],
    steps: (v) => ({
      args: args("schedule add backup", [v.name], {
        when: v.when,
        "time-zone": v.zone,
        repository: v.repository,
        volume: words(v.volumes),
        keep: v.keep,
        "keep-daily": v.daily,
        "keep-weekly": v.weekly,
        "keep-monthly": v.monthly,
        "full-every": v.full,
        together: !!v.together,
        verify: !!v.verify,
        rate: v.rate,
      }),
      request: post<api.ScheduleCreate>("/v1/schedules", {
        name: v.name,
        when: v.when,
        time_zone: v.zone,
        backup: {
          repository: v.repository,
          volumes: words(v.volumes),
          keep: Number(v.keep),
          keep_daily: Number(v.daily),
          keep_weekly: Number(v.weekly),
          keep_monthly: Number(v.monthly),
          full_every: Number(v.full),
          together: !!v.together,
          verify: !!v.verify,
          rate: parseSize(v.rate),
        },
      }),
    }),
    outcome: (v) => `Schedule ${v.name} was added.`,
  });
}

/** scheduleScrub adds a schedule that scrubs volumes. */
export function scheduleScrub(): Action {
  return define({
    title: "Schedule scrubs",
    label: "Schedule scrubs",
    description:
      "Each run verifies the checksums of the volumes, or compares their replicas, and repairs damaged blocks.",
    role: "operator",
    fields: [
      nameField("monthly-scrub"),
      ...whenFields("monthly 03:00"),
      {
        name: "rate",
        label: "Rate limit per second and volume",
        kind: "text",
        placeholder: "No limit",
        help: "Enter a size such as 50M.",
        check: checkSize,
      },
      { ...volumesField, advanced: true },
      {
        name: "parallel",
        label: "Volumes at a time",
        kind: "text",
        advanced: true,
        required: true,
        initial: "2",
        check: between(1, 1000),
      },
    ],
    steps: (v) => ({
      args: args("schedule add scrub", [v.name], {
        when: v.when,
        "time-zone": v.zone,
        rate: v.rate,
        volume: words(v.volumes),
        parallel: v.parallel,
      }),
      request: post<api.ScheduleCreate>("/v1/schedules", {
        name: v.name,
        when: v.when,
        time_zone: v.zone,
        scrub: { volumes: words(v.volumes), parallel: Number(v.parallel), rate: parseSize(v.rate) },
      }),
    }),
    outcome: (v) => `Schedule ${v.name} was added.`,
  });
}

/** scheduleSave adds a schedule that backs up the cluster's configuration. */
export function scheduleSave(): Action {
  return define({
    title: "Schedule backups of the configuration",
    label: "Schedule configuration backups",
    description:
      "Each voter writes an encrypted file with the cluster's configuration and keys. The file does not contain the data of volumes.",
    role: "admin",
    fields: [
      nameField("nightly-backup"),
      ...whenFields("daily 02:30"),
      {
        name: "dir",
        label: "Directory on each node",
        kind: "text",
        required: true,
        placeholder: "/backup",
        check: checkPath,
      },
      {
        name: "file",
        label: "Passphrase file on each node",
        kind: "text",
        required: true,
        placeholder: "/root/passphrase",
        help: "Keep the passphrase outside the cluster too, because a restore needs it.",
        check: checkPath,
      },
      {
        name: "keep",
        label: "Files to keep",
        kind: "text",
        advanced: true,
        required: true,
        initial: "14",
        check: between(1, 100000),
      },
    ],
    steps: (v) => ({
      args: args("schedule add save", [v.name], {
        when: v.when,
        "time-zone": v.zone,
        dir: v.dir,
        "passphrase-file": v.file,
        keep: v.keep,
      }),
      request: post<api.ScheduleCreate>("/v1/schedules", {
        name: v.name,
        when: v.when,
        time_zone: v.zone,
        save: { directory: v.dir, passphrase_file: v.file, keep: Number(v.keep) },
      }),
    }),
    outcome: (v) => `Schedule ${v.name} was added.`,
  });
}

type Schedule = Pick<api.Schedule, "name" | "job">;

function roleFor(schedule: Schedule): Role {
  return schedule.job === "save" || schedule.job === "backup" ? "admin" : "operator";
}

/** runSchedule starts a run of a schedule now. */
export function runSchedule(schedule: Schedule): Action {
  return define({
    title: `Run schedule ${schedule.name} now`,
    label: "Run now",
    description: "The regular runs are not affected.",
    role: roleFor(schedule),
    steps: () => ({
      args: args("schedule run", [schedule.name]),
      request: post(route`/v1/schedules/${schedule.name}/run`),
    }),
    outcome: () => `Schedule ${schedule.name} is running.`,
  });
}

/** stopSchedule stops the current run of a schedule. */
export function stopSchedule(schedule: Schedule): Action {
  return define({
    title: `Stop the run of schedule ${schedule.name}`,
    label: "Stop run",
    description: "The next run starts at its regular time.",
    role: roleFor(schedule),
    steps: () => ({
      args: args("schedule stop", [schedule.name]),
      request: post(route`/v1/schedules/${schedule.name}/stop`),
    }),
    outcome: () => `The run of schedule ${schedule.name} was stopped.`,
  });
}

/** removeSchedule removes a schedule. */
export function removeSchedule(schedule: Schedule): Action {
  return define({
    title: `Remove schedule ${schedule.name}`,
    label: "Remove",
    description: "A run in progress is stopped. Its snapshots, backups and saved files are kept.",
    role: roleFor(schedule),
    danger: true,
    confirm: { word: schedule.name, warning: "The job no longer runs." },
    steps: () => ({
      args: args("schedule remove", [schedule.name]),
      request: del(route`/v1/schedules/${schedule.name}`),
    }),
    outcome: () => `Schedule ${schedule.name} was removed.`,
  });
}
