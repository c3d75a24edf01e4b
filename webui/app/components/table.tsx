// Tables. Both kinds show one page at a time, so the size of the DOM does not depend on the list.

import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Action } from "../actions/action";
import { useList } from "../data/hooks";
import type { Rows } from "../data/topic";
import { count } from "../format";
import { useParam } from "../router";
import { ActionButton } from "./action";
import { Icon } from "./icon";
import { Empty } from "./layout";
import { Loaded } from "./result";

/** Column is one column of a table. The first column names the row. */
export interface Column<T> {
  header: string;
  cell(row: T): ComponentChildren;
  /** sort is the field by which a click on the header sorts, as it is named in JSON. */
  sort?: string;
  /** kind "numeric" aligns the cells right. "actions" is for buttons, and hides the header. */
  kind?: "numeric" | "actions";
  /** optional hides the column on a phone. */
  optional?: boolean;
}

/** Selection lets the user apply one action to several rows. Only rows on the screen can be selected. */
export interface Selection<T> {
  /** name returns the name of a row's object, or false if the action does not apply to it. */
  name(row: T): string | false;
  action(rows: T[]): Action;
}

interface CommonProps<T> {
  /** label is the accessible name of the table, such as "Volumes". */
  label: string;
  columns: Column<T>[];
  rowKey(row: T): string;
  /** sort is the initial order. The prefix "-" reverses it. */
  sort?: string;
  /** empty replaces a table without rows, and is usually an Empty. */
  empty?: ComponentChildren;
  /** tools are shown next to the filter. */
  tools?: ComponentChildren;
  pageSize?: number;
  selection?: Selection<NoInfer<T>>;
}

interface FrameProps<T> extends CommonProps<T> {
  rows: Rows<T>;
  page: number;
  pageSize: number;
  onPage(step: 1 | -1): void;
  onSort(sort: string): void;
}

function columnClass<T>(column: Column<T>): string | undefined {
  return [column.kind, column.optional && "optional"].filter(Boolean).join(" ") || undefined;
}

function Header<T>({ column, sort, onSort }: { column: Column<T>; sort?: string; onSort(sort: string): void }) {
  const field = column.sort;
  const first = sort?.split(",")[0];
  const order = !field ? undefined : first === field ? "ascending" : first === `-${field}` ? "descending" : undefined;
  return (
    <th scope="col" class={columnClass(column)} aria-sort={order}>
      {field ? (
        <button type="button" onClick={() => onSort(order === "ascending" ? `-${field}` : field)}>
          {column.header}
          {order && <Icon name={order === "ascending" ? "up" : "down"} />}
        </button>
      ) : (
        <span class={column.kind === "actions" ? "visually-hidden" : undefined}>{column.header}</span>
      )}
    </th>
  );
}

function Frame<T>({ label, columns, rowKey, sort, rows, page, pageSize, selection, onPage, onSort }: FrameProps<T>) {
  const [keys, setKeys] = useState<string[]>([]);
  const selectable = rows.items.filter((row) => selection?.name(row));
  const selected = selectable.filter((row) => keys.includes(rowKey(row)));
  const select = (chosen: T[]) => setKeys(chosen.map(rowKey));
  // A row that has left the screen must not be selected when it returns.
  useEffect(() => void (selected.length < keys.length && select(selected)));
  const checkbox = (name: string, own: T[]) => (
    <input
      type="checkbox"
      aria-label={`Select ${name}`}
      checked={own.every((row) => selected.includes(row))}
      onChange={(event) =>
        select(selectable.filter((row) => (own.includes(row) ? event.currentTarget.checked : selected.includes(row))))
      }
    />
  );
  const first = page * pageSize;
  const pageButton = (text: string, step: 1 | -1, enabled: boolean) => (
    <button type="button" class="button small" aria-disabled={!enabled} onClick={() => enabled && onPage(step)}>
      {text}
    </button>
  );
  return (
    <>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll a wide table */}
      <div class="table-scroll" tabIndex={0}>
        <table class="table" aria-label={label}>
          <thead>
            <tr>
              {selection && <td class="select">{selectable.length > 0 && checkbox("all on this page", selectable)}</td>}
              {columns.map((column) => (
                <Header key={column.header} column={column} sort={sort} onSort={onSort} />
              ))}
            </tr>
          </thead>
          <tbody>
            {rows.items.map((row) => (
              <tr key={rowKey(row)}>
                {selection && (
                  <td class="select">{selectable.includes(row) && checkbox(selection.name(row) || "", [row])}</td>
                )}
                {columns.map((column, i) => {
                  const Cell = i === 0 ? "th" : "td";
                  return (
                    <Cell key={column.header} scope={i === 0 ? "row" : undefined} class={columnClass(column)}>
                      {column.cell(row)}
                    </Cell>
                  );
                })}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {selection && selected.length > 0 && (
        <div class="pager selection">
          <p role="status">{count(selected.length)} selected</p>
          <button type="button" class="button small" onClick={() => select([])}>
            Clear selection
          </button>
          <ActionButton small action={selection.action(selected)} onDone={() => select([])} />
        </div>
      )}
      {(page > 0 || rows.next) && (
        <div class="pager">
          <p role="status">{`${count(first + 1)}–${count(first + rows.items.length)} of ${count(rows.total)}`}</p>
          {pageButton("Previous", -1, page > 0)}
          {pageButton("Next", 1, !!rows.next)}
        </div>
      )}
    </>
  );
}

interface ToolbarProps {
  label: string;
  hint?: string;
  filter: string;
  onFilter(text: string): void;
  children?: ComponentChildren;
}

function Toolbar({ label, hint, filter, onFilter, children }: ToolbarProps) {
  return (
    <div class="table-tools">
      <input
        type="search"
        aria-label={`Filter ${label}`}
        placeholder={hint ?? "Filter"}
        spellcheck={false}
        value={filter}
        onInput={(event) => onFilter(event.currentTarget.value)}
      />
      {children}
    </div>
  );
}

/** typingPause is how many ms DelayedToolbar waits for another key. */
const typingPause = 150;

/** DelayedToolbar applies its filter when the typing pauses, because each filter is a new request. */
function DelayedToolbar(props: ToolbarProps) {
  const [typed, setTyped] = useState<string | undefined>(undefined);
  useLayoutEffect(() => {
    if (typed === undefined) return;
    const timer = setTimeout(() => {
      props.onFilter(typed);
      setTyped(undefined);
    }, typingPause);
    return () => clearTimeout(timer);
  }, [typed]);
  return <Toolbar {...props} filter={typed ?? props.filter} onFilter={setTyped} />;
}

const noMatch = <Empty icon="search" title="Nothing matches the filter" />;
const noItems = <Empty title="There is nothing to show" />;
// Creating a collator loads locale data, which would delay the first screen.
let collator: Intl.Collator | undefined;

function sorted<T>(rows: T[], sort: string | undefined): T[] {
  if (!sort) return rows;
  const sign = sort.startsWith("-") ? -1 : 1;
  const field = sort.replace(/^-/, "") as keyof T;
  const value = (row: T) => (Array.isArray(row[field]) ? row[field].length : (row[field] ?? ""));
  collator ??= new Intl.Collator("en", { numeric: true });
  const { compare } = collator;
  return rows.toSorted((a, b) => {
    const [x, y] = [value(a), value(b)];
    return sign * (typeof x === "number" && typeof y === "number" ? x - y : compare(String(x), String(y)));
  });
}

interface TableProps<T> extends CommonProps<T> {
  rows: T[];
  /** searchText adds a filter, which looks for each of its words in the returned text. */
  searchText?(row: T): string;
  /** hint is the placeholder of the filter. */
  hint?: string;
}

/** Table shows rows that the page already has, and sorts, filters and pages them in the browser. */
export function Table<T>(props: TableProps<T>) {
  const { label, rows, searchText, hint, tools, empty = noItems, pageSize = 50 } = props;
  const [sort, setSort] = useState(props.sort);
  const [filter, setFilter] = useState("");
  const [wanted, setPage] = useState(0);
  const words = filter.toLowerCase().split(/\s+/).filter(Boolean);
  const matches = (text: string) => words.every((word) => text.includes(word));
  const matching = sorted(
    searchText && filter ? rows.filter((row) => matches(searchText(row).toLowerCase())) : rows,
    sort,
  );
  const page = Math.min(wanted, Math.max(0, Math.ceil(matching.length / pageSize) - 1));
  const end = (page + 1) * pageSize;
  const restarting = (set: (value: string) => void) => (value: string) => {
    set(value);
    setPage(0);
  };
  return (
    <>
      {searchText && (rows.length > 0 || filter || tools) ? (
        <Toolbar label={label} hint={hint} filter={filter} onFilter={restarting(setFilter)}>
          {tools}
        </Toolbar>
      ) : (
        tools && <div class="table-tools">{tools}</div>
      )}
      {matching.length === 0 ? (
        rows.length === 0 ? (
          empty
        ) : (
          noMatch
        )
      ) : (
        <Frame
          {...props}
          rows={{
            items: matching.slice(end - pageSize, end),
            total: matching.length,
            next: end < matching.length ? "more" : "",
          }}
          sort={sort}
          page={page}
          pageSize={pageSize}
          onPage={(step) => setPage(page + step)}
          onSort={restarting(setSort)}
        />
      )}
    </>
  );
}

interface ListTableProps<T> extends CommonProps<T> {
  /** path is a watchable list. */
  path: string;
  /** where is a filter that applies in addition to the user's. Quote names in it with literal. */
  where?: string;
  /** fields are the fields that the columns need, separated by commas. */
  fields?: string;
  /** hint is the placeholder of the filter. */
  hint?: string;
  /** param is the URL parameter that holds the filter. A second table on a page needs another one than "q". */
  param?: string;
  /** onRows receives the rows on the screen, so that the page can read more about them. */
  onRows?(rows: T[]): void;
}

/** ListTable shows a live list that the server filters, sorts and pages. */
export function ListTable<T>(props: ListTableProps<T>) {
  const { label, path, where, fields, hint, tools, onRows, param = "q", empty = noItems, pageSize = 50 } = props;
  const [filter, setFilter] = useParam(param);
  const [sort, setSort] = useParam(param === "q" ? "sort" : `${param}-sort`, props.sort);
  const q = [where, filter.trim()].filter(Boolean).join(" ");

  // A cursor is only valid for the list, filter and order that produced it.
  const view = JSON.stringify([path, q, sort]);
  const [paging, setPaging] = useState({ view, cursors: [] as string[] });
  const cursors = paging.view === view ? paging.cursors : [];
  const result = useList<T>(path, { q, sort, fields, limit: pageSize, after: cursors.at(-1) });

  // The previous rows stay while the next ones load, so that the table and the focus do not jump.
  // The rows of another list do not, because they would appear under the wrong heading.
  const list = `${path} ${where}`;
  const shown = useRef<{ list: string; rows: Rows<T>; page: number; filtered: boolean } | undefined>(undefined);
  if (result.data) shown.current = { list, rows: result.data, page: cursors.length, filtered: filter !== "" };
  else if (result.error || shown.current?.list !== list) shown.current = undefined;
  const turn = (step: 1 | -1) => {
    if (step < 0) setPaging({ view, cursors: cursors.slice(0, -1) });
    else if (result.data?.next) setPaging({ view, cursors: [...cursors, result.data.next] });
  };
  useEffect(() => {
    if (!result.data) return;
    onRows?.(result.data.items);
    if (result.data.items.length === 0 && cursors.length > 0) turn(-1);
  }, [result.data]);

  const unused = shown.current?.rows.total === 0 && !shown.current.filtered && !filter && !tools;
  return (
    <>
      {!unused && (
        <DelayedToolbar label={label} hint={hint} filter={filter} onFilter={setFilter}>
          {tools}
        </DelayedToolbar>
      )}
      <Loaded result={{ ...result, data: shown.current }}>
        {({ rows, page, filtered }) => {
          if (rows.total === 0) return filtered ? noMatch : empty;
          return (
            <Frame {...props} rows={rows} sort={sort} page={page} pageSize={pageSize} onPage={turn} onSort={setSort} />
          );
        }}
      </Loaded>
    </>
  );
}
