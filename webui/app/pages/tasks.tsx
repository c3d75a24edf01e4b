// The long-running operations.

import * as act from "../actions";
import type { Task } from "../api.gen";
import { ActionButton } from "../components/action";
import { Card, Empty, Page } from "../components/layout";
import { Badge, Time } from "../components/status";
import { type Column, ListTable } from "../components/table";
import { useSummary } from "../data/hooks";
import { bytes, sentence } from "../format";
import { objectPage } from "../links";
import * as apiPath from "../paths.gen";
import { WaitingErasures } from "./erasures";
import { Detail, Progress, taskTones } from "./parts";

const finished = "done|stopped|failed";

function stopAction({ id, kind, name = "", stop }: Task): act.Action | undefined {
  if (!stop) return undefined;
  if (kind === "scrub") return act.stopScrub({ name });
  if (kind === "verify") return act.stopVerify({ name });
  if (kind === "rollback") return act.abortRollback({ name });
  if (kind.startsWith("backup")) return act.stopBackupJob({ id: id.slice(id.lastIndexOf("/") + 1) });
  if (kind === "evacuation") return act.undrainNode({ name });
  return kind === "rebalance" ? act.stopRebalance() : undefined;
}

const common: Column<Task>[] = [
  {
    header: "Task",
    cell(t) {
      const text = sentence(t.what).replace(/\.$/, "");
      const page = objectPage(t.object, t.name);
      return <Detail note={t.why && sentence(t.why)}>{page ? <a href={page}>{text}</a> : text}</Detail>;
    },
  },
  {
    header: "State",
    sort: "state",
    cell: (t) => <Badge state={t.state} tone={t.state === "done" && t.why ? "warn" : taskTones[t.state]} />,
  },
];

const began: Column<Task> = { header: "Began", sort: "began", optional: true, cell: (t) => <Time value={t.began} /> };

const activeColumns: Column<Task>[] = [
  ...common,
  { header: "Progress", cell: (t) => <Progress label={t.what} of={t} /> },
  began,
  {
    header: "Actions",
    kind: "actions",
    cell(t) {
      const action = stopAction(t);
      return action && <ActionButton small action={action} />;
    },
  },
];

const finishedColumns: Column<Task>[] = [
  ...common,
  { header: "Size", kind: "numeric", optional: true, cell: (t) => (t.size ? bytes(t.size) : "") },
  began,
  { header: "Ended", sort: "ended", cell: (t) => <Time value={t.ended} /> },
];

/** TasksPage lists the unfinished and the latest finished tasks. */
export function TasksPage() {
  const stale = useSummary().data?.stale;
  const description = (
    <>
      Long-running operations. The <a href="/events/audit">audit log</a> shows who started them.
    </>
  );
  return (
    <Page title="Tasks" description={description}>
      <WaitingErasures />
      <Card flush title="In progress">
        <ListTable
          label="Tasks in progress"
          path={apiPath.tasks}
          where={`state!=${finished}`}
          columns={activeColumns}
          rowKey={(t) => t.id}
          pageSize={25}
          empty={
            <Empty
              icon="task"
              title={stale ? "Scrubs and verifications are unknown without quorum" : "No task is in progress"}
            >
              Resyncs, scrubs, rollbacks, clones, backups, evacuations and rebalances appear here while they run.
            </Empty>
          }
        />
      </Card>
      <Card flush title="Finished">
        <ListTable
          label="Finished tasks"
          path={apiPath.tasks}
          param="finished"
          where={`state=${finished}`}
          sort="-ended"
          columns={finishedColumns}
          rowKey={(t) => t.id}
          pageSize={25}
          empty={
            <Empty title={stale ? "The results are unknown without quorum" : "There are no results yet"}>
              The latest scrub of each volume stays here. <a href="/settings/schedules">Schedule scrubs</a> to find
              damaged blocks early.
            </Empty>
          }
        />
      </Card>
    </Page>
  );
}
