// The scheduled snapshots, scrubs and backups.

import type { ComponentChildren } from "preact";
import * as act from "../actions";
import type { Schedule } from "../api.gen";
import { ActionButton } from "../components/action";
import { Card, Empty } from "../components/layout";
import { Badge, None, Time } from "../components/status";
import type { Column } from "../components/table";
import { useList } from "../data/hooks";
import { anyOf } from "../data/topic";
import * as apiPath from "../paths.gen";
import { Detail, menuColumn, ResultTable } from "./parts";

function LastRun({ schedule }: { schedule: Schedule }) {
  const run = schedule.runs?.[0];
  if (!run) return <None text="never" />;
  const notes = (run.items ?? []).filter((item) => item.state !== "ok" && item.detail);
  const note = (
    <>
      <Time value={run.began} />, {run.done} of {run.total} done
      {notes.length > 0 && (
        <details>
          <summary>Skipped, damaged or failed</summary>
          {notes.map((item) => (
            <p key={item.name}>
              {item.name}: {item.detail}
            </p>
          ))}
        </details>
      )}
    </>
  );
  return (
    <Detail note={note}>
      <Badge state={run.state} tone={run.state === "running" ? "busy" : undefined} />
    </Detail>
  );
}

function jobText({ job, save, scrub, snapshot, backup }: Schedule): string {
  const named = (scrub ?? snapshot ?? backup)?.volumes?.join(", ");
  const selected = snapshot?.selector ? `the volumes with ${snapshot.selector}` : "all volumes";
  const owner = snapshot?.tenant === "-" ? " without a tenant" : ` of tenant ${snapshot?.tenant}`;
  const service = (snapshot ?? backup)?.service;
  const volumes = named || (service && `service ${service}`) || selected + (snapshot?.tenant ? owner : "");
  if (save) return `Back up the configuration to ${save.directory}`;
  if (backup) return `Back up ${volumes} to ${backup.repository}, and keep ${keptText(backup)}`;
  if (!snapshot) return scrub ? `Scrub ${volumes}` : job;
  return `Take snapshots of ${volumes}, and keep ${keptText(snapshot)}`;
}

function keptText(p: NonNullable<Schedule["snapshot" | "backup"]>): string {
  const counts = {
    newest: p.keep,
    hourly: p.keep_hourly,
    daily: p.keep_daily,
    weekly: p.keep_weekly,
    monthly: p.keep_monthly,
    yearly: p.keep_yearly,
  };
  return Object.entries(counts)
    .flatMap(([kind, n]) => (n ? `${n} ${kind}` : []))
    .join(", ");
}

const columns: Column<Schedule>[] = [
  {
    header: "Schedule",
    sort: "name",
    cell: (s) => <Detail note={jobText(s)}>{s.name}</Detail>,
  },
  { header: "When", optional: true, cell: (s) => <Detail note={s.time_zone}>{s.runs_as ?? s.when}</Detail> },
  { header: "Next run", sort: "next", optional: true, cell: (s) => <Time value={s.next} /> },
  { header: "Last run", cell: (s) => <LastRun schedule={s} /> },
  menuColumn(
    (s) => `schedule ${s.name}`,
    (s) => [
      s.runs?.[0]?.state === "running" ? act.stopSchedule(s) : act.runSchedule(s),
      act.editSchedule(s),
      act.removeSchedule(s),
    ],
  ),
];

interface ScheduleCardProps {
  /** jobs limits the list to these kinds of job. */
  jobs?: string[];
  actions?: ComponentChildren;
  /** empty is the title for an empty list, and children explain it. */
  empty: string;
  children?: ComponentChildren;
}

/** ScheduleCard lists schedules. */
export function ScheduleCard({ jobs = [], actions, empty, children }: ScheduleCardProps) {
  return (
    <Card flush title="Schedules" actions={actions}>
      <ResultTable
        label="Schedules"
        result={useList<Schedule>(apiPath.schedules, { q: anyOf("job", jobs) })}
        columns={columns}
        rowKey={(s) => s.name}
        empty={<Empty title={empty}>{children}</Empty>}
      />
    </Card>
  );
}

/** Schedules lists all schedules. */
export function Schedules() {
  const actions = (
    <>
      <ActionButton small icon="plus" action={act.scheduleSnapshots()} />
      <ActionButton small icon="plus" action={act.scheduleBackups()} />
      <ActionButton small icon="plus" action={act.scheduleScrub()} />
      <ActionButton small icon="plus" action={act.scheduleSave()} />
    </>
  );
  return (
    <ScheduleCard actions={actions} empty="There are no schedules yet">
      A monthly scrub finds damaged blocks before a host reads them. A nightly backup lets you restore the cluster's
      configuration.
    </ScheduleCard>
  );
}
