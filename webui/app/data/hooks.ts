// Hooks that give a component data from the API and keep that data current.

import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import type { Summary } from "../api.gen";
import { Store, useStore } from "../store";
import { changes, get, toAPIError, unreachable } from "./client";
import { outage, summaryTopic, topicState, watch } from "./stream";
import { type Query, type Result, type Rows, type TopicState, withQuery } from "./topic";

const nothing = new Store<TopicState>({});

/** useLive returns a document from a watchable route (WatchableRoute). Without a path, it reads nothing. */
export function useLive<T>(path: string | undefined): Result<T> {
  useLayoutEffect(() => (path ? watch(path) : undefined), [path]);
  const result = useStore(path ? topicState(path) : nothing) as Result<T>;
  const down = useStore(outage);
  return path && down && !result.data && !result.error ? { error: down.error ?? unreachable } : result;
}

/** useList returns a list from a watchable route. The query may have q, sort, limit and fields. */
export function useList<T>(path: string | undefined, query: Query = {}): Result<Rows<T>> {
  return useLive(path && withQuery(path, query));
}

/** useSummary returns the cluster's summary, which is always being watched. */
export function useSummary(): Result<Summary> {
  return useLive(summaryTopic);
}

/**
 * useCurrent returns the data of a result for a place that cannot show an error. After a failed read,
 * it returns undefined, unless the banner of an outage says how old the data is.
 */
export function useCurrent<T>({ data, error }: Result<T>): T | undefined {
  return useStore(outage) || !error ? data : undefined;
}

/** useMeasured is useCurrent for present rates. Without quorum, they are from before the I/O stopped. */
export function useMeasured<T>(result: Result<T>): T | undefined {
  const data = useCurrent(result);
  return useSummary().data?.stale ? undefined : data;
}

// A hidden tab does not poll, so its data may be hours old when the user returns.
document.addEventListener("visibilitychange", () => document.hidden || changes.set(changes.value + 1));

/**
 * useGet returns a document from any route. It reads the document again after each change that this
 * tab makes, after an outage, when version changes, and at the given interval while the tab is visible.
 */
export function useGet<T>(path: string | undefined, seconds = 0, version?: string): Result<T> {
  const [state, setState] = useState<Result<T> & { path?: string }>({});
  const changed = useStore(changes);
  const down = !!useStore(outage);
  useEffect(() => {
    if (!path) return;
    let active = true;
    let timer: number | undefined;
    const read = async (first?: boolean) => {
      let failed = false;
      if (first || !document.hidden) {
        try {
          const data = await get<T>(path);
          if (active) setState({ path, data, time: new Date().toISOString() });
        } catch (caught) {
          const error = toAPIError(caught);
          failed = error.code === "timeout" || error.code === "unreachable" || error.code === "no_quorum";
          if (active) setState((old) => ({ ...(old.path === path && error.code !== "not_found" && old), path, error }));
        }
      }
      if (active && (seconds || failed)) timer = setTimeout(read, (seconds || 5) * 1000);
    };
    void read(true);
    return () => {
      active = false;
      clearTimeout(timer);
    };
  }, [path, seconds, changed, down, version]);
  return state.path === path ? state : {};
}
