// The receivers of notifications.

import * as act from "../../actions";
import type { Receiver } from "../../api.gen";
import { ActionButton } from "../../components/action";
import { Card, Empty } from "../../components/layout";
import { Badge, Time } from "../../components/status";
import type { Column } from "../../components/table";
import { useList } from "../../data/hooks";
import { duration } from "../../format";
import * as apiPath from "../../paths.gen";
import { Detail, menuColumn, ResultTable } from "../parts";

const columns: Column<Receiver>[] = [
  {
    header: "Receiver",
    sort: "name",
    cell: (r) => (
      <Detail note={r.mail?.to?.join(", ") ?? [r.type, r.format].filter(Boolean).join(", ")}>{r.name}</Detail>
    ),
  },
  {
    header: "State",
    cell: (r) => (
      <Detail note={r.error}>
        {r.error ? (
          <Badge state="failing" tone="bad" />
        ) : r.last_delivered ? (
          <Badge state="ok" />
        ) : (
          <Badge state="no delivery yet" tone="off" />
        )}
      </Detail>
    ),
  },
  {
    header: "Reports",
    optional: true,
    cell: (r) => `${r.min_severity === "faulted" ? "Outages" : "All problems"} after ${duration(r.delay_ns)}`,
  },
  { header: "Queued", kind: "numeric", optional: true, cell: (r) => r.queued },
  { header: "Last delivered", optional: true, cell: (r) => <Time value={r.last_delivered} /> },
  menuColumn(
    (r) => `receiver ${r.name}`,
    (r) => [act.testReceiver(r), act.editReceiver(r), act.removeReceiver(r)],
  ),
];

/** Notifications lists the receivers. */
export function Notifications() {
  const actions = (
    <>
      <ActionButton small icon="plus" action={act.addEmail()} />
      <ActionButton small icon="plus" action={act.addWebhook()} />
    </>
  );
  return (
    <Card flush title="Receivers" actions={actions}>
      <ResultTable
        label="Receivers"
        result={useList<Receiver>(apiPath.receivers)}
        columns={columns}
        rowKey={(r) => r.name}
        empty={
          <Empty icon="warn" title="The cluster sends no notifications">
            Add e-mail recipients or a webhook. Each is notified once of every problem, and again when the problem has
            cleared.
          </Empty>
        }
      />
    </Card>
  );
}
