// The search for pages and objects, which the key "/" opens.

import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import type { List } from "../api.gen";
import { Dialog } from "../components/dialog";
import { Icon, type IconName } from "../components/icon";
import { get } from "../data/client";
import { literal, withQuery } from "../data/topic";
import { plural } from "../format";
import { objectPage } from "../links";
import * as apiPath from "../paths.gen";
import { navigate } from "../router";
import { routes } from "../routes";

interface Hit {
  label: string;
  kind: string;
  icon: IconName;
  href: string;
}

const lists: [kind: IconName, path: string, field: string][] = [
  ["volume", apiPath.volumes, "name"],
  ["node", apiPath.nodes, "name"],
  ["host", apiPath.hosts, "name"],
  ["service", apiPath.services, "name"],
  ["filesystem", apiPath.managedFilesystems, "name"],
  ["share", apiPath.shares, "name"],
  ["target", apiPath.targets, "iqn"],
];

/** findObjects returns the first matches of each list, and the kinds whose list could not be read. */
async function findObjects(text: string): Promise<{ hits: Hit[]; failed: string[] }> {
  const results = await Promise.allSettled(
    lists.map(async ([kind, path, field]) => {
      const query = { q: `${field}:${literal(text)}`, fields: field, limit: 6 };
      const list = await get<List<Record<string, string>>>(withQuery(path, query));
      return list.items.map((item) => ({
        label: item[field],
        kind,
        icon: kind,
        href: objectPage(kind, item[field]) ?? "/",
      }));
    }),
  );
  return {
    hits: results.flatMap((result) => (result.status === "fulfilled" ? result.value : [])),
    failed: lists.filter((_, i) => results[i].status === "rejected").map(([kind]) => `${kind}s`),
  };
}

function SearchDialog({ onClose }: { onClose(): void }) {
  const [input, setInput] = useState("");
  const [found, setFound] = useState({ text: "", hits: [] as Hit[], failed: [] as string[] });
  const [position, setPosition] = useState(0);
  const text = input.trim().toLowerCase();
  useEffect(() => {
    if (!text) return;
    let active = true;
    const timer = setTimeout(() => findObjects(text).then((result) => active && setFound({ text, ...result })), 120);
    return () => {
      active = false;
      clearTimeout(timer);
    };
  }, [text]);

  const pages = routes.map((route): Hit => ({ ...route, kind: "page", href: `/${route.path}` }));
  const exact = (hit: Hit) => Number(hit.label.toLowerCase() === text);
  const hits = [...pages, ...(text ? found.hits : [])]
    .filter((hit) => hit.label.toLowerCase().includes(text))
    .sort((a, b) => exact(b) - exact(a));
  const selected = Math.min(position, hits.length - 1);
  useEffect(() => void document.getElementById(`hit-${selected}`)?.scrollIntoView({ block: "nearest" }), [selected]);

  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key === "ArrowDown") setPosition((selected + 1) % hits.length || 0);
    else if (event.key === "ArrowUp") setPosition((selected + hits.length - 1) % hits.length || 0);
    else if (event.key === "Enter" && hits[selected]) {
      onClose();
      navigate(hits[selected].href);
    } else return;
    event.preventDefault();
  };
  const status = () => {
    if (!text) return "";
    if (found.text !== text) return "Searching…";
    const failed = found.failed.length ? ` These could not be searched: ${found.failed.join(", ")}.` : "";
    return `${plural(hits.length, "result")}.${failed}`;
  };
  return (
    <Dialog title="Search" onClose={onClose}>
      <div class="stack">
        <input
          type="text"
          role="combobox"
          aria-label="Search"
          aria-expanded={hits.length > 0}
          aria-controls="hits"
          aria-autocomplete="list"
          aria-activedescendant={hits.length > 0 ? `hit-${selected}` : undefined}
          placeholder="Name of a volume, node, host, service, filesystem or target"
          autocomplete="off"
          spellcheck={false}
          value={input}
          onInput={(event) => {
            setInput(event.currentTarget.value);
            setPosition(0);
          }}
          onKeyDown={onKeyDown}
        />
        <div id="hits" class="search-results" role="listbox" aria-label="Results" hidden={hits.length === 0}>
          {hits.map((hit, i) => (
            <a
              key={`${hit.kind} ${hit.label}`}
              id={`hit-${i}`}
              class="menu-item"
              role="option"
              tabIndex={-1}
              aria-selected={i === selected}
              href={hit.href}
              onClick={onClose}
            >
              <Icon name={hit.icon} />
              {hit.label}
              <span class="muted small">{hit.kind}</span>
            </a>
          ))}
        </div>
        <p class="muted small" role="status">
          {status()}
        </p>
      </div>
    </Dialog>
  );
}

/** Search is the button that opens the search. */
export function Search() {
  const [open, setOpen] = useState(false);
  useLayoutEffect(() => {
    const onKey = (event: KeyboardEvent) => {
      if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey) return;
      if ((event.target as Element).closest("input, textarea, select, dialog")) return;
      event.preventDefault();
      setOpen(true);
    };
    addEventListener("keydown", onKey);
    return () => removeEventListener("keydown", onKey);
  }, []);
  return (
    <>
      <button type="button" class="button search-button" aria-keyshortcuts="/" onClick={() => setOpen(true)}>
        <Icon name="search" />
        <span class="search-label">Search</span>
        <span aria-hidden="true" class="key">
          /
        </span>
      </button>
      {open && <SearchDialog onClose={() => setOpen(false)} />}
    </>
  );
}
