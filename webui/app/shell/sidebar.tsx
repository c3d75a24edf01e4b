// The navigation. It is a column on the left, and a menu at the top of a phone.

import { useEffect, useState } from "preact/hooks";
import type { Count, Summary } from "../api.gen";
import { Icon } from "../components/icon";
import { useSummary } from "../data/hooks";
import { groupProblems } from "../data/problems";
import { useSession } from "../data/session";
import { count } from "../format";
import { useLocation } from "../router";
import { type Route, routes } from "../routes";

function sum(objects: Count, ...states: string[]): number {
  return states.reduce((n, state) => n + (objects.by_state?.[state] ?? 0), 0);
}

/** attention returns how many objects of a page need attention, and how many of those are down. */
function attention(path: string, s: Summary): [all: number, down: number] {
  switch (path) {
    case "":
      return [groupProblems(s.problems).length, s.problem_count.total - sum(s.problem_count, "degraded")];
    case "volumes":
      return [sum(s.volumes, "degraded", "faulted"), sum(s.volumes, "faulted")];
    case "nodes":
      return [sum(s.nodes, "suspect", "lost", "fenced"), sum(s.nodes, "lost")];
    case "services":
      return [
        sum(s.services, "failed", "stuck", "lost", "starting", "stopping"),
        sum(s.services, "failed", "stuck", "lost"),
      ];
    case "fencing":
      return [s.fences, s.fences];
    default:
      return [0, 0];
  }
}

/** Sidebar is the navigation. */
export function Sidebar({ active }: { active: Route | undefined }) {
  const summary = useSummary().data;
  const session = useSession();
  const [open, setOpen] = useState(false);
  useEffect(() => setOpen(false), [useLocation()]);

  const link = (route: Route) => {
    const [all, down] = summary ? attention(route.path, summary) : [0, 0];
    return (
      <li key={route.path}>
        <a
          href={`/${route.path}`}
          aria-current={route === active ? "page" : undefined}
          title={all > 0 ? `${count(all)} ${all === 1 ? "needs" : "need"} attention` : undefined}
        >
          <Icon name={route.icon} />
          {route.label}
          {all > 0 && (
            <span class={down > 0 ? "nav-count tone-bad" : "nav-count"} aria-hidden="true">
              {count(all)}
            </span>
          )}
        </a>
      </li>
    );
  };
  return (
    <nav class={open ? "sidebar open" : "sidebar"} aria-label="Main">
      <div class="sidebar-content">
        <div class="sidebar-head">
          <a class="brand" href="/">
            <Icon name="logo" />
            Blockhouse
          </a>
          <button type="button" class="nav-toggle" aria-expanded={open} onClick={() => setOpen(!open)}>
            <Icon name="menu" />
            Menu
          </button>
        </div>
        <div class="nav-links">
          {[...new Set(routes.map((route) => route.group))].map((group) => (
            <div key={group}>
              {group && <p class="nav-group">{group}</p>}
              <ul>{routes.filter((route) => route.group === group && !route.hidden).map(link)}</ul>
            </div>
          ))}
        </div>
        <div class="sidebar-foot">
          {session && <p>Served by node {session.node}</p>}
          {summary && <p>Version {summary.version}</p>}
        </div>
      </div>
    </nav>
  );
}
