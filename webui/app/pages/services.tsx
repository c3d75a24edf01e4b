// The highly available services.

import { useState } from "preact/hooks";
import * as act from "../actions";
import type { Node, Service, ServiceLock, ServicePlan, ServiceResource } from "../api.gen";
import { ActionButton, ActionMenu, type MenuEntry } from "../components/action";
import { Command } from "../components/command";
import { Card, Empty, Facts, LastResort, Notice, Page } from "../components/layout";
import type { Done } from "../components/opened";
import { Loaded, NextStep } from "../components/result";
import { Badge, None, Tags, Time, type Tone } from "../components/status";
import { type Column, ListTable, Table } from "../components/table";
import { useList, useLive, useSummary } from "../data/hooks";
import { sentence } from "../format";
import * as apiPath from "../paths.gen";
import { href, navigate } from "../router";
import { Detail, Links, LinkTo, menuColumn, ResultTable, useDefaultReplicas } from "./parts";

const tones: Record<string, Tone> = { started: "ok", starting: "busy", stopping: "busy", disabled: "off" };

function toneOf(s: Service): Tone {
  // The cluster also disables a service that has failed.
  return s.state === "disabled" && s.failures?.length ? "bad" : (tones[s.state] ?? "bad");
}

function State({ service }: { service: Service }) {
  // The cluster state still has the last owner, which has stopped the service if it has no quorum either.
  if (useSummary().data?.stale && service.node) return <Badge state="unknown" />;
  return (
    <span class="tags">
      <Badge state={service.state} tone={toneOf(service)} />
      {service.frozen && <Badge state="frozen" />}
    </span>
  );
}

function addressesOf(s: Service): string[] {
  return (s.resources ?? []).flatMap((r) =>
    r.type === "ip" && r.params?.address ? [r.params.address.split("/")[0]] : [],
  );
}

function volumesOf(s: Service): string[] {
  return (s.resources ?? []).flatMap((r) => (["fs", "volume"].includes(r.type) && r.params?.volume) || []);
}

function entries(s: Service, onRemoved: Done = () => undefined): MenuEntry[] {
  const active = !!s.node && s.state !== "lost";
  return [
    s.state !== "started" && act.startService(s),
    active && act.moveService(s),
    active && act.restartService(s),
    s.state !== "disabled" && act.stopService(s),
    s.state === "started" && volumesOf(s).length > 0 && act.snapshotService(s),
    act.freezeService(s),
    act.editService(s),
    s.waits_for === "person" && act.releaseService(s),
    { action: act.removeService(s), onDone: onRemoved },
  ];
}

const columns: Column<Service>[] = [
  { header: "Service", sort: "name", cell: (s) => <LinkTo page="services" name={s.name} /> },
  {
    header: "State",
    sort: "state",
    cell: (s) => (
      <Detail note={s.why && sentence(s.why)}>
        <State service={s} />
      </Detail>
    ),
  },
  { header: "Node", sort: "node", cell: (s) => <LinkTo page="nodes" name={s.node} /> },
  { header: "Address", optional: true, cell: (s) => addressesOf(s).join(", ") || <None /> },
  {
    header: "Resources",
    optional: true,
    cell: (s) => <Tags items={[...new Set(s.resources?.map((r) => r.type.replace(/.*:/, "")))]} />,
  },
  { header: "Since", sort: "since", optional: true, cell: (s) => <Time value={s.since} /> },
  menuColumn((s) => `service ${s.name}`, entries),
];

const planColumns: Column<ServicePlan>[] = [
  { header: "Service", cell: (p) => <LinkTo page="services" name={p.service} /> },
  { header: "Runs on", cell: (p) => p.now || <None text="–" /> },
  {
    header: "Would run on",
    cell: (p) => (
      <Detail note={p.why && sentence(p.why)}>
        {p.then || <Badge state="no node" tone={p.now ? "bad" : "off"} />}
      </Detail>
    ),
  },
];

function Plan({ nodes }: { nodes: string[] }) {
  const [chosen, setChosen] = useState<string>();
  const node = chosen ?? nodes[0];
  const picker = (
    <select aria-label="Node that fails" value={node} onInput={(event) => setChosen(event.currentTarget.value)}>
      {nodes.map((name) => (
        <option key={name}>{name}</option>
      ))}
    </select>
  );
  return (
    <Card flush title={`If ${node} fails`} actions={picker}>
      <ResultTable
        label="Placement after the failure"
        result={useList<ServicePlan>(apiPath.servicePlan, { if: `${node} down` })}
        columns={planColumns}
        rowKey={(p) => p.service}
      />
    </Card>
  );
}

const resourceColumns: Column<ServiceResource>[] = [
  { header: "Resource", cell: (r) => <Detail note={r.type !== r.name && r.type}>{r.name}</Detail> },
  { header: "Parameters", cell: (r) => <Tags items={Object.entries(r.params ?? {}).map((p) => p.join("="))} /> },
];

/** remedies has the action that ends the wait of a service, by Service.waits_for. */
const remedies: Record<string, ((s: Service) => act.Action) | undefined> = {
  start: act.startService,
  unfreeze: act.freezeService,
  unlock: () => act.lockServices(false),
};

/** Connect shows the client commands for a database that has a node. */
function Connect({ service: s }: { service: Service }) {
  const database = s.resources?.find((r) => r.type === "mariadb" || r.type === "mysql");
  if (!database || !s.node) return null;
  const [address] = addressesOf(s);
  const port = database.params?.port ?? "3306";
  return (
    <Card title="Connect">
      <Command
        label={`Log in as root on ${s.node} to create accounts`}
        text={`${database.type} -S ${act.quote(`/run/mysqld/${s.name}.sock`)}`}
      />
      {address && (
        <Command
          label="Connect from a client with one of those accounts"
          text={[database.type, "-h", address, "-P", port, "-u", "USER", "-p"].map(act.quote).join(" ")}
        />
      )}
    </Card>
  );
}

function ServiceDetails({ service: s }: { service: Service }) {
  const { policy = {} } = s;
  const remedy = remedies[s.waits_for ?? ""];
  return (
    <>
      {s.why && (
        <Notice tone={s.state === "started" ? "warn" : toneOf(s)}>
          <p>{sentence(s.why)}</p>
          {remedy && (
            <div>
              <ActionButton action={remedy(s)} />
            </div>
          )}
          {(s.waits_for === "fence" || s.waits_for === "person") && <a href="/fencing">Open Fencing</a>}
          {s.waits_for === "person" ? (
            <LastResort>
              <ActionButton small action={act.releaseService(s)} />
            </LastResort>
          ) : (
            !remedy && <NextStep text={s.next} />
          )}
        </Notice>
      )}
      {s.warnings?.map((text) => (
        <Notice key={text} tone="warn">
          {sentence(text)}
        </Notice>
      ))}
      <div class="grid">
        <Card title="Status">
          <Facts
            items={[
              ["Node", <LinkTo key="" page="nodes" name={s.node} />],
              ["Previous node", s.last],
              ["Since", s.since && <Time value={s.since} />],
              ["Address", addressesOf(s).join(", ")],
              ["Volumes", <Links key="" page="volumes" names={volumesOf(s)} />],
              ["Release series", s.databases?.flatMap((d) => d.series ?? []).join(", ")],
            ]}
          />
        </Card>
        <Card title="Policy" actions={<ActionButton small action={act.editService(s)} />}>
          <Facts
            items={[
              [policy.prefer ? "Preferred nodes" : "Allowed nodes", s.nodes?.join(", ") || "all"],
              ["Failback", s.failback ? "yes" : "no"],
              ["Recovery", policy.recovery || "restart"],
              ["Starts after", policy.after?.join(", ")],
              ["Runs with", policy.with],
              ["Apart from", policy.exclusive ? "all other services" : policy.apart_from?.join(", ")],
            ]}
          />
        </Card>
      </div>
      <Card flush title="Resources in start order">
        <Table label="Resources" rows={s.resources ?? []} columns={resourceColumns} rowKey={(r) => r.name} />
      </Card>
      <Connect service={s} />
      {!!s.failures?.length && (
        <Card title="Recent failures">
          {s.failures.toReversed().map((text) => (
            <p key={text} class="detail">
              {text}
            </p>
          ))}
        </Card>
      )}
    </>
  );
}

function ServicePage({ name }: { name: string }) {
  const result = useLive<Service>(`/v1${href("services", name)}`);
  const s = result.data;
  const actions = s && (
    <>
      {s.state !== "lost" && <ActionButton action={s.node ? act.moveService(s) : act.startService(s)} />}
      <ActionMenu of={`service ${name}`} entries={() => entries(s, () => navigate("/services"))} />
    </>
  );
  return (
    <Page
      title={name}
      parent={{ href: "/services", label: "Services" }}
      status={s && <State service={s} />}
      actions={actions}
    >
      <Loaded result={result}>{(service) => <ServiceDetails service={service} />}</Loaded>
    </Page>
  );
}

function ServiceList() {
  const lock = useLive<ServiceLock>(apiPath.serviceLock).data;
  const nodes = useList<Node>(apiPath.nodes, { fields: "name,roles,state" }).data?.items ?? [];
  const hosts = nodes.filter((n) => n.state === "online" && n.roles?.includes("host")).map((n) => n.name);
  const total = useSummary().data?.services.total;
  const open: Done = (_, values) => navigate(href("services", values.name.trim()));
  const replicas = useDefaultReplicas();
  const database = replicas === undefined ? undefined : act.createDatabase(replicas);
  const actions = (
    <>
      {database && <ActionButton primary icon="plus" action={database} onDone={open} />}
      <ActionButton action={act.createService()} onDone={open} />
      <ActionMenu of="all services" entries={() => [act.lockServices(!lock?.locked)]} />
    </>
  );
  return (
    <Page
      title="Services"
      description="Each service runs on one node at a time, and fails over with its address and its data."
      actions={actions}
    >
      {lock?.locked && (
        <Notice tone="warn" title="Services are locked, so none starts or fails over">
          <p>
            The lock was set by {lock.by} at <Time value={lock.since} />.
          </p>
          <div>
            <ActionButton action={act.lockServices(false)} />
          </div>
        </Notice>
      )}
      <Card flush>
        <ListTable
          label="Services"
          path={apiPath.services}
          sort="name"
          columns={columns}
          rowKey={(s) => s.name}
          empty={
            <Empty
              icon="service"
              title="There are no services yet"
              action={database && <ActionButton action={database} onDone={open} />}
            >
              The cluster can keep MariaDB, MySQL or any systemd unit running when a node fails.
            </Empty>
          }
        />
      </Card>
      {!!total && hosts.length > 0 && <Plan nodes={hosts} />}
    </Page>
  );
}

/** ServicesPage lists the services or shows one service. */
export function ServicesPage({ path: [name] }: { path: string[] }) {
  return name ? <ServicePage key={name} name={name} /> : <ServiceList />;
}
