// The actions on schedules.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action, Field, Role, Values } from "./action";
import { args, define, del, post } from "./define";
import { choices, nameField, namesOf, nodesWith, rateField, repositoryField, volumesExcept } from "./fields";
import { between, checkDuration, checkPath, durationText, parseDuration, parseSize, sizeText } from "./parse";
import { editSettings, givenSettings, type Setting, withFlags } from "./settings";

type Fields = (Field | Setting)[];

function timeSettings(when: string, zone = Intl.DateTimeFormat().resolvedOptions().timeZone): Setting[] {
  return [
    {
      name: "when",
      flag: "when",
      label: "When",
      kind: "text",
      required: true,
      initial: when,
      options: choices(["hourly", "daily 02:30", "sunday 03:00", "monthly 03:00", "every 6h"]),
      help: 'Enter "daily 02:30", "sunday 03:00", "monthly", "every 6h" or a cron expression.',
    },
    { name: "time_zone", flag: "time-zone", label: "Time zone", kind: "text", required: true, initial: zone },
  ];
}

/** required returns the setting for a number that must be at least 1. */
function required(name: string, label: string, max: number, initial: number): Setting {
  const flag = name.replace("_", "-");
  return {
    name,
    flag,
    parse: Number,
    label,
    kind: "text",
    required: true,
    initial: String(initial),
    check: between(1, max),
  };
}

function checkbox(name: string, label: string, checked: boolean | undefined): Setting {
  return { name, flag: name, label, kind: "checkbox", advanced: !checked, initial: checked ? "on" : "" };
}

function rateSetting(rate: number | undefined): Setting {
  return { ...rateField, flag: "rate", parse: parseSize, initial: sizeText(rate) };
}

const periods = { hourly: "Hours", daily: "Days", weekly: "Weeks", monthly: "Months", yearly: "Years" } as const;

function periodSettings(noun: string, max: number, job: api.SnapshotJob): Setting[] {
  return Object.entries(periods).map(([period, units]) => {
    const kept = job[`keep_${period as keyof typeof periods}`];
    return {
      name: `keep_${period}`,
      flag: `keep-${period}`,
      parse: Number,
      zero: "0",
      label: `${units} for which to keep the last ${noun}`,
      kind: "text",
      advanced: !kept,
      initial: kept ? String(kept) : "",
      check: between(0, max),
    };
  });
}

/** selectionFields returns the fields that select the volumes of a job in one of the given ways. */
function selectionFields(job: api.SnapshotJob, ...ways: ("service" | "selector")[]): Fields {
  const labels = { service: "The volumes of a service", selector: "The volumes with certain labels" };
  const covers = (way: string) => (v: Values) => v.covers === way;
  return [
    {
      name: "covers",
      label: "Covers",
      kind: "select",
      initial: job.volumes?.length ? "volumes" : job.service ? "service" : job.selector ? "selector" : "all",
      options: [
        { value: "all", label: "All volumes, including future ones" },
        { value: "volumes", label: "Selected volumes" },
        ...ways.map((value) => ({ value, label: labels[value] })),
      ],
    },
    {
      name: "volumes",
      flag: "volume",
      label: "Volumes",
      kind: "multi",
      required: true,
      initial: job.volumes?.join(","),
      source: volumesExcept(),
      when: covers("volumes"),
    },
    {
      name: "service",
      flag: "service",
      label: "Service",
      kind: "select",
      required: true,
      initial: job.service,
      source: namesOf(apiPath.services),
      help: "The service is paused briefly, so that its snapshots are consistent.",
      when: covers("service"),
    },
    {
      name: "max_freeze_ns",
      flag: "max-freeze",
      parse: parseDuration,
      zero: "0s",
      label: "Longest pause",
      kind: "text",
      advanced: true,
      initial: durationText(job.max_freeze_ns),
      placeholder: "10s",
      check: checkDuration,
      when: covers("service"),
    },
    {
      name: "selector",
      flag: "selector",
      label: "Labels",
      kind: "text",
      required: true,
      initial: job.selector,
      placeholder: "app=shop",
      when: covers("selector"),
    },
  ];
}

const withoutService = (v: Values) => v.covers !== "service";

function snapshotFields(job: api.SnapshotJob): Fields {
  return [
    ...selectionFields(job, "service", "selector"),
    required("keep", "Newest snapshots to keep", 250, job.keep || 24),
    ...periodSettings("snapshot", 250, job),
    {
      name: "tenant",
      flag: "tenant",
      label: "Only the volumes of this tenant",
      kind: "text",
      advanced: !job.tenant,
      initial: job.tenant,
      help: "Enter - for the volumes without a tenant, which is the default with labels.",
      when: (v) => v.covers === "all" || v.covers === "selector",
    },
    { ...checkbox("together", "Take all snapshots at the same point", job.together), when: withoutService },
  ];
}

function backupFields(job: Partial<api.BackupSchedule>): Fields {
  return [
    { ...repositoryField, flag: "repository", initial: job.repository },
    ...selectionFields(job, "service"),
    required("keep", "Backups to keep for each volume", 100000, job.keep || 14),
    ...periodSettings("backup", 1000, job),
    {
      ...required("full_every", "Backups from one full backup to the next", 100000, job.full_every || 14),
      advanced: true,
    },
    { ...checkbox("together", "Back up all volumes from one snapshot", job.together), when: withoutService },
    checkbox("verify", "Read each backup back and check it", job.verify),
    { ...rateSetting(job.rate), advanced: !job.rate },
  ];
}

function scrubFields(job: api.ScrubJob): Fields {
  return [
    ...selectionFields(job),
    { ...rateSetting(job.rate), label: "Rate limit per second and volume" },
    { ...required("parallel", "Volumes at a time", 1000, job.parallel || 2), advanced: true },
  ];
}

function saveFields(job: Partial<api.SaveJob>): Fields {
  const path = { kind: "text", required: true, check: checkPath } as const;
  return [
    {
      ...path,
      name: "directory",
      flag: "dir",
      label: "Directory on each node",
      initial: job.directory,
      placeholder: "/backup",
    },
    {
      ...path,
      name: "passphrase_file",
      flag: "passphrase-file",
      label: "Passphrase file on each node",
      initial: job.passphrase_file,
      placeholder: "/root/passphrase",
      help: "Keep the passphrase outside the cluster too, because a restore needs it.",
    },
    { ...required("keep", "Files to keep", 100000, job.keep || 14), advanced: true },
    {
      name: "nodes",
      flag: "node",
      label: "Nodes",
      kind: "multi",
      advanced: true,
      initial: job.nodes?.join(","),
      source: nodesWith("voter"),
      help: "All voters except witnesses write a file unless you select some nodes.",
    },
  ];
}

type Texts = Pick<Action, "title" | "label" | "description">;

function addSchedule(job: string, [name, when]: [string, string], jobFields: Fields, texts: Texts): Action {
  const times = timeSettings(when);
  return define({
    ...texts,
    role: roleFor({ job }),
    fields: [nameField(name), ...times, ...jobFields],
    steps(v) {
      const [time, params] = [givenSettings(times, v), givenSettings(jobFields, v)];
      return {
        args: withFlags(`schedule add ${job}`, [v.name], [...time.flags, ...params.flags]),
        request: post<api.ScheduleCreate>(apiPath.schedules, { name: v.name, ...time.body, [job]: params.body }),
      };
    },
    outcome: (v) => `Schedule ${v.name} was added.`,
  });
}

/** scheduleSnapshots adds a schedule that takes snapshots. The form starts with the given settings. */
export function scheduleSnapshots(job: api.SnapshotJob = {}): Action {
  return addSchedule("snapshot", ["hourly", "hourly"], snapshotFields(job), {
    title: "Schedule snapshots",
    label: "Schedule snapshots",
    description: "Each run takes a snapshot of the volumes, and removes the schedule's expired snapshots.",
  });
}

/** scheduleBackups adds a schedule that backs up volumes. The form starts with the given settings. */
export function scheduleBackups(job: Partial<api.BackupSchedule> = {}): Action {
  return addSchedule("backup", ["nightly", "daily 02:00"], backupFields(job), {
    title: "Schedule backups of volumes",
    label: "Schedule volume backups",
    description: "Each run backs up the volumes one after another, and deletes the schedule's expired backups.",
  });
}

/** scheduleScrub adds a schedule that scrubs volumes. */
export function scheduleScrub(): Action {
  return addSchedule("scrub", ["monthly-scrub", "monthly 03:00"], scrubFields({}), {
    title: "Schedule scrubs",
    label: "Schedule scrubs",
    description:
      "Each run verifies the checksums of the volumes, or compares their replicas, and repairs damaged blocks.",
  });
}

/** scheduleSave adds a schedule that backs up the cluster's configuration. */
export function scheduleSave(): Action {
  return addSchedule("save", ["nightly-backup", "daily 02:30"], saveFields({}), {
    title: "Schedule backups of the configuration",
    label: "Schedule configuration backups",
    description:
      "Each voter writes an encrypted file with the cluster's configuration and keys. The file does not contain the data of volumes.",
  });
}

/** editSchedule changes the times and the settings of a schedule. */
export function editSchedule(old: api.Schedule): Action {
  const { name, snapshot, backup, scrub, save } = old;
  const jobFields =
    (snapshot && snapshotFields(snapshot)) ||
    (backup && backupFields(backup)) ||
    (scrub && scrubFields(scrub)) ||
    (save && saveFields(save));
  return editSettings({
    noun: "schedule",
    name,
    command: "schedule edit",
    path: apiPath.schedulesByName(name),
    description: "The schedule keeps its runs. While a run is in progress, only the time can change.",
    role: roleFor(old),
    fields: [...timeSettings(old.runs_as ?? old.when, old.time_zone), ...(jobFields ?? [])],
    confirm: {
      word: name,
      warning: scrub
        ? "Volumes that the schedule no longer covers are not scrubbed."
        : "If the schedule keeps less than before, its next run deletes the rest.",
    },
  });
}

type Schedule = Pick<api.Schedule, "name" | "job">;

function roleFor(schedule: Pick<Schedule, "job">): Role {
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
      request: post(apiPath.schedulesByNameRun(schedule.name)),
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
      request: post(apiPath.schedulesByNameStop(schedule.name)),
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
      request: del(apiPath.schedulesByName(schedule.name)),
    }),
    outcome: () => `Schedule ${schedule.name} was removed.`,
  });
}
