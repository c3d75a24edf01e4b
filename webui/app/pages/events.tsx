// The events of the cluster and the audit log.

import { useEffect, useState } from "preact/hooks";
import type { AuditEntry, Event as ClusterEvent, EventHistory, List } from "../api.gen";
import { download } from "../components/command";
import { Icon } from "../components/icon";
import { Card, Empty, Notice, Page, Segments } from "../components/layout";
import { Loaded } from "../components/result";
import { Badge, Time, type Tone } from "../components/status";
import { type Column, ListTable, Table } from "../components/table";
import { toast } from "../components/toast";
import { describeRequest } from "../data/audit";
import { get, toAPIError } from "../data/client";
import { eventKey, mergeEvents } from "../data/events";
import { type Result, withQuery } from "../data/topic";
import { sentence } from "../format";
import * as apiPath from "../paths.gen";
import { useParam } from "../router";
import { Detail } from "./parts";

/** keptAudit is the number of entries in the audit log. */
const keptAudit = 10_000;
/** After its first read, the page asks each node for only this many events. */
const polledEvents = 20;

type NumberedEvent = ClusterEvent & { number: number };

/** useEvents polls the events of all nodes. The newest event is first. */
function useEvents(): Result<{ events: NumberedEvent[]; missing: EventHistory["missing"] }> {
  const [result, setResult] = useState<ReturnType<typeof useEvents>>({});
  useEffect(() => {
    let active = true;
    let timer: number | undefined;
    let known: ClusterEvent[] | undefined;
    const read = async (last?: number): Promise<void> => {
      const { events, missing } = await get<EventHistory>(withQuery(apiPath.eventHistory, { last }));
      const merged = mergeEvents(known ?? [], events ?? [], last);
      if (!merged) return read();
      known = merged;
      const numbered = merged.map((event, number) => ({ ...event, number })).reverse();
      setResult({ data: { events: numbered, missing }, time: new Date().toISOString() });
    };
    const poll = async () => {
      if (!known || !document.hidden)
        await read(known && polledEvents).catch((error) => setResult((old) => ({ ...old, error: toAPIError(error) })));
      if (active) timer = setTimeout(poll, 3000);
    };
    void poll();
    return () => {
      active = false;
      clearTimeout(timer);
    };
  }, []);
  return result;
}

function toneOf({ kind }: ClusterEvent): Tone {
  if (/[.-](lost|dead|damaged|apart|error|stuck)$|^(service\.|volume\.store-)failed$/.test(kind)) return "bad";
  if (/[.-](fenced|dropped|refused|failed|doubt|forced?|busy)$|^(hint|fence\.start)$/.test(kind)) return "warn";
  return /\.(admitted|joined|alive|started)$|[.-]ok$/.test(kind) ? "ok" : "info";
}

function ExportButton({ filename, read }: { filename: string; read(): Promise<unknown[]> }) {
  const save = () =>
    read().then(
      (items) => download(filename, items.map((item) => `${JSON.stringify(item)}\n`).join("")),
      (error) => toast(sentence(toAPIError(error).message), "bad"),
    );
  return (
    <button type="button" class="button" title="Download as JSON lines" onClick={save}>
      <Icon name="download" />
      Export
    </button>
  );
}

const eventColumns: Column<NumberedEvent>[] = [
  { header: "Time", sort: "number", cell: (e) => <Time value={e.time} /> },
  { header: "Node", sort: "node", optional: true, cell: (e) => e.node },
  { header: "Kind", sort: "kind", optional: true, cell: (e) => <Badge state={e.kind} tone={toneOf(e)} /> },
  { header: "Event", cell: (e) => <span class="detail">{e.text}</span> },
];

function Events() {
  const [show, setShow] = useParam("show", "all");
  return (
    <Loaded result={useEvents()}>
      {({ events: all, missing = {} }) => {
        const events = show === "all" ? all : all.filter((e) => ["bad", "warn"].includes(toneOf(e)));
        const options: [string, string][] = [
          ["all", "All"],
          ["warnings", "Warnings and errors"],
        ];
        const tools = (
          <>
            <Segments label="Events to show" options={options} value={show} onChange={setShow} />
            <ExportButton
              filename="events.jsonl"
              read={async () => events.toReversed().map(({ number: _, ...event }) => event)}
            />
          </>
        );
        return (
          <>
            {Object.entries(missing).map(([node, cause]) => (
              <Notice key={node} tone="warn" title={`The events of ${node} cannot be read.`}>
                {sentence(cause)}
              </Notice>
            ))}
            <Table
              label="Events"
              rows={events}
              columns={eventColumns}
              sort="-number"
              rowKey={eventKey}
              searchText={(e) => `${e.node} ${e.kind} ${e.text}`}
              hint="Filter by words, such as n1 service"
              tools={tools}
              empty={
                <Empty
                  icon="event"
                  title={show === "all" ? "There are no events yet" : "There are no warnings or errors"}
                >
                  New events appear here automatically.
                </Empty>
              }
            />
          </>
        );
      }}
    </Loaded>
  );
}

function caller(e: AuditEntry) {
  return <span class="nowrap">{e.kind === "root" ? `root on ${e.name}` : `${e.kind} ${e.name}`}</span>;
}

/** AuditRequest shows a request in words if it has a description, and always as it was recorded. */
function AuditRequest({ entry }: { entry: AuditEntry }) {
  const words = describeRequest(entry);
  const line = `${entry.method} ${entry.path}`;
  const body = entry.request && <code class="optional">{entry.request}</code>;
  return (
    <Detail
      note={
        words ? (
          <>
            {line} {body}
          </>
        ) : (
          body
        )
      }
    >
      {words ?? line}
    </Detail>
  );
}

const auditColumns: Column<AuditEntry>[] = [
  {
    header: "Time",
    sort: "seq",
    cell: (e) => (
      <>
        <Time value={e.time} />
        <div class="detail-note phone-only">{caller(e)}</div>
      </>
    ),
  },
  {
    header: "Caller",
    sort: "name",
    optional: true,
    cell: (e) => <Detail note={e.address === "local" ? e.login && `as ${e.login}` : e.address}>{caller(e)}</Detail>,
  },
  {
    header: "Request",
    sort: "path",
    cell: (e) => <AuditRequest entry={e} />,
  },
  {
    header: "Result",
    sort: "result",
    cell: (e) => <Badge state={e.result} tone={e.result === "ok" ? "ok" : e.result === "started" ? "info" : "bad"} />,
  },
];

function Audit() {
  const [q] = useParam("q");
  const read = async () => (await get<List<AuditEntry>>(withQuery(apiPath.audit, { q, limit: keptAudit }))).items;
  return (
    <ListTable
      label="Audit log"
      path={apiPath.audit}
      sort="-seq"
      hint="Filter, such as name=ann or result!=ok"
      columns={auditColumns}
      rowKey={(e) => String(e.seq)}
      tools={<ExportButton filename="audit.jsonl" read={read} />}
      empty={<Empty icon="event" title="No change has been recorded yet" />}
    />
  );
}

const tabs = [
  { href: "/events", label: "Events" },
  { href: "/events/audit", label: "Audit log" },
];

/** EventsPage shows the events or the audit log. */
export function EventsPage({ path: [tab] }: { path: string[] }) {
  const description =
    tab === "audit"
      ? "Every request that changes something or returns a secret, including denied requests. Secrets are masked."
      : "The latest events of all nodes. Each node keeps 1,000 events in memory. A restart of clusterd loses them, except those of the storage worker, so the list can have gaps.";
  return (
    <Page title="Events and audit" description={description} tabs={tabs}>
      <Card flush>{tab === "audit" ? <Audit /> : <Events />}</Card>
    </Page>
  );
}
