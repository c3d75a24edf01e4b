// The figures and charts of the cluster, a volume or a node, from /v1/history.

import { useMemo } from "preact/hooks";
import type { History, HistoryFailover } from "../api.gen";
import { Card, Segments, Stat } from "../components/layout";
import { Loaded } from "../components/result";
import { Time, Unknown } from "../components/status";
import { type Column, Table } from "../components/table";
import { useGet, useMeasured } from "../data/hooks";
import { type Result, withQuery } from "../data/topic";
import { byteRate, bytes, compact, duration, latency, plural } from "../format";
import * as apiPath from "../paths.gen";
import { href, useParam } from "../router";
import { Chart, type ChartProps, type Line } from "./plot";
import { daysUntilFull, firstShown, longestPauses, total, type Values } from "./series";

/** Subject selects a volume or a node. Without either, it is the whole cluster. */
export type Subject = { volume?: string; node?: string };

const notMeasured = "The value is loading, the cluster has no quorum, or no node has measured the value recently.";
const noFailover = "No volume has changed its primary in this period.";

/** Measured shows a measurement, which is unknown if it is null or undefined. */
export function Measured({ value, format }: { value: number | null | undefined; format(n: number): string }) {
  return value == null ? <Unknown reason={notMeasured} /> : format(value);
}

/** useHistory returns the history of the range that the user has selected. */
export function useHistory(subject: Subject): Result<History> {
  const [range] = useParam("range", "1h");
  return useGet(withQuery(apiPath.history, { ...subject, range }), 10);
}

/** RateStats shows the current IOPS, throughput and latency as three tiles. */
export function RateStats({ history }: { history: Result<History> }) {
  const now = useMeasured(history)?.current;
  const share = (read: number | null | undefined, write: number | null | undefined) => {
    if (read == null || write == null) return "not measured";
    const percent = Math.round((read / (read + write)) * 100);
    return read + write === 0 ? "idle" : `${percent}% read, ${100 - percent}% write`;
  };
  const [read, write] = [now?.read_bytes_per_second, now?.write_bytes_per_second];
  return (
    <>
      <Stat
        label="IOPS"
        value={<Measured value={total(now?.read_iops, now?.write_iops)} format={compact} />}
        note={share(now?.read_iops, now?.write_iops)}
      />
      <Stat
        label="Throughput"
        value={<Measured value={total(read, write)} format={byteRate} />}
        note={share(read, write)}
      />
      <Stat
        label="Write latency (p99)"
        value={now?.write_iops === 0 ? "idle" : <Measured value={now?.write_p99_ns} format={latency} />}
        note={
          now?.read_p99_ns != null
            ? `${latency(now.read_p99_ns)} for reads`
            : now?.read_iops === 0
              ? "no reads"
              : "not measured"
        }
      />
    </>
  );
}

/** Forecast says when the disks of the cluster or of a node will be full. */
export function Forecast({ node }: { node?: string }) {
  const { data, error } = useGet<History>(withQuery(apiPath.history, { node, range: "30d" }), 1800);
  if (!data) return <Unknown reason={error?.message ?? "The history is loading."} />;
  const days = daysUntilFull(data.series.time ?? [], data.series.used ?? [], data.series.size ?? []);
  if (days === undefined) return <span class="muted">A forecast needs 7 days of history.</span>;
  if (days > 730) return "At the present rate, the space lasts for more than two years.";
  return `At the present rate, the disks are full in ${days < 1 ? "less than a day" : `about ${plural(Math.round(days), "day")}`}.`;
}

function charts(history: History): ChartProps[] {
  const s = history.series;
  const from = firstShown(s.time?.length ?? 0, s.read_iops ?? [], s.used ?? []);
  const time = (s.time ?? []).slice(from);
  const line = (label: string, color: Line["color"], shape: Line["shape"], values: Values | null): Line => ({
    label,
    color,
    shape,
    values: (values ?? []).slice(from),
  });
  const failovers = history.failovers ?? [];
  const common = {
    time,
    marks: failovers.map((f) => Date.parse(f.time) / 1000),
    empty: "Nothing has been recorded in this period.",
  };
  const pauses = longestPauses(
    s.time ?? [],
    history.longest_failover ? [history.longest_failover, ...failovers] : failovers,
  );
  return [
    {
      ...common,
      title: "IOPS",
      format: compact,
      floor: 10,
      lines: [line("Read", "read", "area", s.read_iops), line("Write", "write", "solid", s.write_iops)],
    },
    {
      ...common,
      title: "Throughput",
      format: byteRate,
      binary: true,
      floor: 1 << 16,
      lines: [
        line("Read", "read", "area", s.read_bytes_per_second),
        line("Write", "write", "solid", s.write_bytes_per_second),
      ],
    },
    {
      ...common,
      title: "Latency",
      format: latency,
      floor: 1e5,
      empty: "No host has read or written in this period.",
      lines: [
        line("Read p99", "read", "area", s.read_p99_ns),
        line("Read p50", "read", "dotted", s.read_p50_ns),
        line("Write p99", "write", "solid", s.write_p99_ns),
        line("Write p50", "write", "dashed", s.write_p50_ns),
      ],
    },
    {
      ...common,
      title: "Capacity",
      format: bytes,
      binary: true,
      floor: 1 << 20,
      marks: [],
      lines: [
        line("Used", "read", "area", s.used),
        line("Size", "muted", "dashed", s.size),
        ...(history.volume ? [] : [line("Provisioned with replicas", "write", "dotted", s.provisioned)]),
      ],
    },
    {
      time,
      title: "Failover pauses",
      format: duration,
      floor: 1e7,
      empty: noFailover,
      lines: [line("Longest failover", "write", "bars", pauses)],
    },
  ];
}

/** pauseText returns the pause of a failover, and marks a pause whose start is unknown. */
export function pauseText(failover: HistoryFailover): string {
  return `${failover.at_least ? "over " : ""}${duration(failover.pause_ns)}`;
}

const failoverColumns: Column<HistoryFailover>[] = [
  { header: "Volume", cell: (f) => <a href={href("volumes", f.volume)}>{f.volume}</a> },
  { header: "Time", cell: (f) => <Time value={f.time} /> },
  { header: "Primary", cell: (f) => <span class="nowrap">{`${f.from || "none"} → ${f.to}`}</span> },
  { header: "Pause", kind: "numeric", cell: pauseText },
  { header: "Cause", optional: true, cell: (f) => (f.failure ? "failure" : "handover") },
];

function Charts({ history }: { history: History }) {
  const failovers = history.failovers ?? [];
  const omitted = history.failover_count > failovers.length;
  return (
    <div class="charts">
      {useMemo(() => charts(history), [history]).map((chart) => (
        <Chart key={chart.title} {...chart} />
      ))}
      <Card
        title="Failovers and handovers"
        actions={
          omitted && <span class="muted small">{`newest ${failovers.length} of ${history.failover_count}`}</span>
        }
        flush
      >
        <Table
          label="Failovers and handovers"
          columns={history.volume ? failoverColumns.slice(1) : failoverColumns}
          rows={failovers}
          rowKey={(f) => `${f.uuid} ${f.time} ${f.from} ${f.to}`}
          pageSize={4}
          empty={<p class="chart-empty">{noFailover}</p>}
        />
      </Card>
    </div>
  );
}

const ranges: [string, string][] = [
  ["1h", "1 hour"],
  ["24h", "24 hours"],
  ["30d", "30 days"],
];

/** Performance shows the charts of a history from useHistory, and the choice of the range. */
export function Performance({ history }: { history: Result<History> }) {
  const [range, setRange] = useParam("range", "1h");
  return (
    <section class="stack">
      <div class="section-head">
        <h2>Performance</h2>
        {!!history.data?.failover_count && (
          <span class="muted small">
            <i class="swatch mark" />
            change of primary
          </span>
        )}
        <Segments label="Period" options={ranges} value={range} onChange={setRange} />
      </div>
      <Loaded result={history}>{(data) => <Charts history={data} />}</Loaded>
      <p class="muted small">
        Only a change of primary counts as a failover. I/O also pauses when another replica or the quorum is lost.
      </p>
    </section>
  );
}
