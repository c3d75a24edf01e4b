// The events of the cluster and the audit log.

import { useEffect, useState } from "preact/hooks";
import type { AuditEntry, Event as ClusterEvent, List } from "../api.gen";
import { download } from "../components/command";
import { Icon } from "../components/icon";
import { Card, Empty, Page, Segments } from "../components/layout";
import { Loaded } from "../components/result";
import { Badge, Time, type Tone } from "../components/status";
import { type Column, ListTable, Table } from "../components/table";
import { toast } from "../components/toast";
import { get, toAPIError, unreachable } from "../data/client";
import { useSession } from "../data/session";
import { type Result, withQuery } from "../data/topic";
import { sentence } from "../format";
import { useParam } from "../router";
import { Detail } from "./parts";

/** keptEvents is the number of events that a node keeps, and keptAudit that of the audit log. */
const keptEvents = 1000;
const keptAudit = 10_000;

type NumberedEvent = ClusterEvent & { number: number };

/** useEvents follows the events of the node that serves the page. The newest event is first. */
function useEvents(): Result<NumberedEvent[]> {
  const [result, setResult] = useState<Result<NumberedEvent[]>>({});
  useEffect(() => {
    let source: EventSource;
    let events: NumberedEvent[] = [];
    let timer: number | undefined;
    const publishSoon = () => {
      timer ??= setTimeout(() => {
        timer = undefined;
        events = events.slice(-keptEvents);
        setResult({ data: events.toReversed(), time: new Date().toISOString() });
      }, 200);
    };
    const connect = () => {
      timer = undefined;
      source = new EventSource("/v1/events");
      source.onopen = () => {
        events = []; // every stream begins with all stored events
        publishSoon();
      };
      source.onmessage = (message) => {
        events.push({ ...JSON.parse(message.data), number: (events.at(-1)?.number ?? 0) + 1 });
        publishSoon();
      };
      // The browser does not reconnect after an error response, so the page does.
      source.onerror = () => {
        source.close();
        clearTimeout(timer);
        timer = setTimeout(connect, 3000);
        setResult((old) => ({ ...old, error: unreachable }));
      };
    };
    connect();
    return () => {
      source.close();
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
  { header: "Kind", sort: "kind", optional: true, cell: (e) => <Badge state={e.kind} tone={toneOf(e)} /> },
  { header: "Event", cell: (e) => <span class="detail">{e.text}</span> },
];

function Events() {
  const [show, setShow] = useParam("show", "all");
  return (
    <Loaded result={useEvents()}>
      {(all) => {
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
          <Table
            label="Events"
            rows={events}
            columns={eventColumns}
            sort="-number"
            rowKey={(e) => String(e.number)}
            searchText={(e) => `${e.kind} ${e.text}`}
            tools={tools}
            empty={
              <Empty
                icon="event"
                title={show === "all" ? "There are no events yet" : "There are no warnings or errors"}
              >
                A node keeps its events until it restarts. New events appear here automatically.
              </Empty>
            }
          />
        );
      }}
    </Loaded>
  );
}

function caller(e: AuditEntry) {
  return <span class="nowrap">{e.kind === "root" ? `root on ${e.name}` : `${e.kind} ${e.name}`}</span>;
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
    cell: (e) => (
      <Detail note={e.request && <code class="optional">{e.request}</code>}>
        {e.method} {e.path}
      </Detail>
    ),
  },
  {
    header: "Result",
    sort: "result",
    cell: (e) => <Badge state={e.result} tone={e.result === "ok" ? "ok" : e.result === "started" ? "info" : "bad"} />,
  },
];

function Audit() {
  const [q] = useParam("q");
  const read = async () => (await get<List<AuditEntry>>(withQuery("/v1/audit", { q, limit: keptAudit }))).items;
  return (
    <ListTable
      label="Audit log"
      path="/v1/audit"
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
  const node = useSession()?.node ?? "this node";
  const description =
    tab === "audit"
      ? "Every request that changes something or returns a secret, including denied requests. Secrets are masked."
      : `The latest events of the cluster. Events about sessions and backing stores are only those of ${node}.`;
  return (
    <Page title="Events and audit" description={description} tabs={tabs}>
      <Card flush>{tab === "audit" ? <Audit /> : <Events />}</Card>
    </Page>
  );
}
