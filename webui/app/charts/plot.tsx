// One time chart, drawn by uPlot, with a table that has the same values.

import { useEffect, useRef, useState } from "preact/hooks";
import type uPlot from "uplot";
import { Card } from "../components/layout";
import { type Column, Table } from "../components/table";
import { clock, dateTime, day } from "../format";
import { Part, WithPart } from "../parts/load";
import { useStore } from "../store";
import { colors } from "../theme";

/** Line is one quantity of a chart. */
export interface Line {
  label: string;
  /** color is the name of a CSS variable. */
  color: "read" | "write" | "muted";
  /** A line's shape tells it from the others where colors are not visible. */
  shape: "area" | "solid" | "dashed" | "dotted" | "bars";
  /** values has one element for each time. An unknown value is null, and leaves a gap. */
  values: (number | null)[];
}

/** ChartProps describes a chart. The lines of one chart must stay the same, except for their values. */
export interface ChartProps {
  title: string;
  /** time is in seconds since 1970. */
  time: number[];
  lines: Line[];
  format(value: number): string;
  /** binary puts the ticks at powers of two, for bytes. */
  binary?: boolean;
  /** floor is the least value at the top of the axis, so that an idle chart has a sensible scale. */
  floor: number;
  /** marks are the times of failovers. */
  marks?: number[];
  /** empty is shown if no line has a value. */
  empty: string;
}

const library = new Part(() => import("../parts/charts"));

const dashes = { area: [], solid: [], bars: [], dashed: [6, 4], dotted: [2, 3] };
const powersOfTwo = Array.from({ length: 63 }, (_, i) => 2 ** i);

/** resolve returns the present value of a color variable, because a canvas cannot use variables. */
function resolve(element: HTMLElement, name: string): string {
  element.style.color = `var(--${name})`;
  return getComputedStyle(element).color;
}

function options(
  UPlot: typeof uPlot,
  element: HTMLElement,
  props: () => ChartProps,
  onCursor: (index?: number) => void,
): uPlot.Options {
  const { lines, format, binary, floor } = props();
  const [grid, text, warn] = ["line", "muted", "warn"].map((name) => resolve(element, name));
  const style = getComputedStyle(element);
  const em = Number.parseFloat(style.fontSize);
  const axis = { stroke: text, font: `${Math.round(em * 0.78)}px ${style.fontFamily}`, ticks: { show: false } };
  const tick = (t: number, step: number) => (step >= 86400 ? day(t * 1000) : clock(t * 1000).slice(0, 5));
  const drawMarks = ({ ctx, bbox }: uPlot, x: (time: number) => number) => {
    const size = em * 0.3 * devicePixelRatio;
    ctx.fillStyle = warn;
    for (const at of (props().marks ?? []).map(x)) {
      const left = Math.min(at, bbox.left + bbox.width) - size;
      if (at >= bbox.left) ctx.fill(new Path2D(`M${left} ${bbox.top - size}h${2 * size}l${-size} ${1.7 * size}z`));
    }
  };
  return {
    width: element.clientWidth,
    height: element.clientHeight,
    padding: [em * 0.7, em * 1.5, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "page" } },
    scales: { y: { range: (_, __, max) => [0, Math.max(floor, (max ?? 0) * 1.1)] } },
    axes: [
      {
        ...axis,
        grid: { show: false },
        size: em * 1.8,
        space: em * 4.5,
        incrs: [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, 1440, 2880, 7200, 14400].map((minutes) => minutes * 60),
        values: (_, ticks, __, ___, step) => ticks.map((t) => tick(t, step)),
      },
      {
        ...axis,
        grid: { stroke: grid, width: 1 },
        size: em * (binary ? 5.3 : 4),
        space: em * 2,
        ...(binary && { incrs: powersOfTwo }),
        values: (_, ticks) => ticks.map((value) => (value === 0 ? "0" : format(value))),
      },
    ],
    series: [
      {},
      ...lines.map((line): uPlot.Series => {
        const stroke = resolve(element, line.color);
        if (line.shape === "bars") {
          return { stroke, fill: stroke, points: { show: false }, paths: UPlot.paths.bars?.({ size: [0.8, 10, 4] }) };
        }
        // A value between two gaps has no line, so it needs a point.
        const isolated = (plot: uPlot, series: number) => {
          const v = plot.data[series] as (number | null)[];
          return v.flatMap((value, i) => (value !== null && v[i - 1] == null && v[i + 1] == null ? [i] : []));
        };
        return {
          stroke,
          width: em / 10,
          dash: dashes[line.shape].map((length) => length * devicePixelRatio),
          fill: line.shape === "area" ? stroke.replace("rgb(", "rgba(").replace(")", ", 0.14)") : undefined,
          points: { show: false, size: 4, fill: stroke, filter: isolated },
        };
      }),
    ],
    hooks: {
      setCursor: [(plot) => onCursor(plot.cursor.idx ?? undefined)],
      draw: [(plot) => drawMarks(plot, (time) => plot.valToPos(time, "x", true))],
    },
  };
}

function Plot({ UPlot, ...props }: ChartProps & { UPlot: typeof uPlot }) {
  const { title, time, lines, format } = props;
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | undefined>(undefined);
  const latest = useRef(props);
  latest.current = props;
  const [cursor, setCursor] = useState<number>();
  const data = (): uPlot.AlignedData => [time, ...lines.map((line) => line.values)];

  useEffect(() => {
    const target = element.current;
    if (!target) return;
    const created = new UPlot(
      options(UPlot, target, () => latest.current, setCursor),
      data(),
      target,
    );
    plot.current = created;
    const observer = new ResizeObserver(() =>
      created.setSize({ width: target.clientWidth, height: target.clientHeight }),
    );
    observer.observe(target);
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [useStore(colors)]);
  useEffect(() => plot.current?.setData(data()), [time]);

  const peak = (line: Line) => Math.max(...line.values.map((value) => value ?? -1));
  const describe = (line: Line) => (peak(line) < 0 ? [] : `${line.label} reaches ${format(peak(line))}.`);
  const shown = (line: Line) => {
    // The newest step may not be complete yet.
    const resting = line.shape === "bars" ? peak(line) : (line.values.at(-1) ?? line.values.at(-2));
    const value = cursor === undefined ? resting : line.values[cursor];
    return value == null ? "–" : format(value);
  };
  return (
    <>
      <div
        ref={element}
        class="chart"
        role="img"
        aria-label={`Chart: ${title}. ${lines.flatMap(describe).join(" ")}`}
      />
      <div class="legend">
        {lines.map((line) => (
          <span key={line.label}>
            <i class={`swatch ${line.color} ${line.shape}`} />
            {line.label} <b>{shown(line)}</b>
          </span>
        ))}
        <span class="legend-time">{cursor !== undefined && time[cursor] && dateTime(time[cursor] * 1000)}</span>
      </div>
    </>
  );
}

function Values({ title, time, lines, format }: ChartProps) {
  const columns: Column<number>[] = [
    { header: "Time", cell: (i) => dateTime(time[i] * 1000) },
    ...lines.map(
      ({ label, values }): Column<number> => ({
        header: label,
        kind: "numeric",
        cell: (i) => (values[i] === null ? "no data" : format(values[i])),
      }),
    ),
  ];
  const rows = [...time.keys()].filter((i) => lines.some((line) => line.values[i] !== null)).reverse();
  return <Table label={title} columns={columns} rows={rows} rowKey={(i) => String(time[i])} pageSize={10} />;
}

/** Chart is a card with a chart. A button replaces the chart with a table. */
export function Chart(props: ChartProps) {
  const [table, setTable] = useState(false);
  const hasData = props.lines.some((line) => line.values.some((value) => value !== null));
  const toggle = (
    <button type="button" class="button small quiet" onClick={() => setTable(!table)}>
      {table ? "Show chart" : "Show table"}
      <span class="visually-hidden"> of {props.title}</span>
    </button>
  );
  const plot = (
    <WithPart part={library} what="The chart" frame={(text) => <div class="chart-pending">{text}</div>}>
      {({ UPlot }) => <Plot UPlot={UPlot} {...props} />}
    </WithPart>
  );
  return (
    <Card title={props.title} actions={hasData && toggle} flush>
      {!hasData ? <p class="chart-empty">{props.empty}</p> : table ? <Values {...props} /> : plot}
    </Card>
  );
}
