// The building blocks of a page.

import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { outdated } from "../data/stream";
import { useLocation } from "../router";
import { useStore } from "../store";
import { Icon, type IconName } from "./icon";
import type { Tone } from "./status";

/** Link is the target and the text of a link. */
export interface Link {
  href: string;
  label: string;
}

interface PageProps {
  title: string;
  /** status is shown next to the title, and is usually a Badge. */
  status?: ComponentChildren;
  description?: ComponentChildren;
  /** parent is the list to which the page of one object belongs. */
  parent?: Link;
  actions?: ComponentChildren;
  /** tabs are the pages that share this heading. */
  tabs?: Link[];
  children?: ComponentChildren;
}

/** Page is the heading and the content of a page. It also sets the title of the browser's tab. */
export function Page({ title, status, description, parent, actions, tabs, children }: PageProps) {
  useEffect(() => {
    document.title = `${title} · Blockhouse`;
  }, [title]);
  const cause = useStore(outdated);
  return (
    <div class="page">
      <div class="page-head">
        <div>
          {parent && (
            <a class="crumb" href={parent.href}>
              <Icon name="left" />
              {parent.label}
            </a>
          )}
          <div class="page-title">
            <h1>{title}</h1>
            {status}
          </div>
          {description && <p>{description}</p>}
        </div>
        {actions && <div class="row">{actions}</div>}
      </div>
      {tabs && <Tabs label={`Sections of ${title}`} tabs={tabs} />}
      {cause && (
        <Notice tone="warn" title="A part of this page is out of date.">
          {cause}
        </Notice>
      )}
      {children}
    </div>
  );
}

function Tabs({ label, tabs }: { label: string; tabs: Link[] }) {
  const { pathname } = useLocation();
  const active = tabs.find((tab) => tab.href === pathname) ?? tabs[0];
  return (
    <nav class="tabs" aria-label={label}>
      {tabs.map((tab) => (
        <a key={tab.href} href={tab.href} aria-current={tab === active ? "page" : undefined}>
          {tab.label}
        </a>
      ))}
    </nav>
  );
}

interface CardProps {
  title?: string;
  actions?: ComponentChildren;
  /** flush removes the padding, for a card that holds a table. */
  flush?: boolean;
  children?: ComponentChildren;
}

/** Card is a panel. Put cards into <div class="grid"> to show them side by side. */
export function Card({ title, actions, flush, children }: CardProps) {
  return (
    <section class="card">
      {title && (
        <div class="card-head">
          <h2>{title}</h2>
          {actions && <div class="row">{actions}</div>}
        </div>
      )}
      <div class={flush ? "card-body flush" : "card-body"}>{children}</div>
    </section>
  );
}

/** Facts lists names and values. It leaves out a value that is undefined, false or empty. */
export function Facts({ items }: { items: [string, ComponentChildren][] }) {
  return (
    <dl class="facts">
      {items
        .filter(([, value]) => value || value === 0)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

interface StatProps {
  label: string;
  value: ComponentChildren;
  note?: ComponentChildren;
  /** tone colors the note. */
  tone?: Tone;
}

/** Stat is a tile with one figure. Put the tiles into <div class="stats">. */
export function Stat({ label, value, note, tone }: StatProps) {
  return (
    <dl class="card stat">
      <dt>{label}</dt>
      <dd class="stat-value">{value}</dd>
      {note && (
        <dd class={tone ? `stat-note tone-${tone}` : "stat-note"}>
          {tone && <Icon name={tone} />} {note}
        </dd>
      )}
    </dl>
  );
}

/** Notice is a message in a colored box. */
export function Notice({ tone, title, children }: { tone: Tone; title?: string; children?: ComponentChildren }) {
  return (
    <div class={`notice tone-${tone}`}>
      <Icon name={tone} />
      <div class="notice-body">
        {title && <strong>{title}</strong>}
        {children}
      </div>
    </div>
  );
}

/** LastResort hides a dangerous remedy until the user asks for it. */
export function LastResort({ children }: { children: ComponentChildren }) {
  return (
    <details class="last-resort">
      <summary>Last resort</summary>
      <div class="row">{children}</div>
    </details>
  );
}

interface EmptyProps {
  icon?: IconName;
  title: string;
  /** children explain what would be here, and action is the button that creates it. */
  children?: ComponentChildren;
  action?: ComponentChildren;
}

/** Empty takes the place of a list that has no items. */
export function Empty({ icon, title, children, action }: EmptyProps) {
  return (
    <div class="empty">
      {icon && <Icon name={icon} />}
      <strong>{title}</strong>
      {children && <div>{children}</div>}
      {action}
    </div>
  );
}

interface SegmentsProps<T> {
  label: string;
  options: [value: T, label: string][];
  value: T;
  onChange(value: T): void;
}

/** Segments is a row of buttons of which one is selected. */
export function Segments<T extends string>({ label, options, value, onChange }: SegmentsProps<T>) {
  return (
    <fieldset class="segments" aria-label={label}>
      {options.map(([option, text]) => (
        <button key={option} type="button" aria-pressed={option === value} onClick={() => onChange(option)}>
          {text}
        </button>
      ))}
    </fieldset>
  );
}
