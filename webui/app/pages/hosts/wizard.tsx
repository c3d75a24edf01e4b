// The wizard that gives a host a disk, and then watches the host log in.

import { useEffect, useMemo, useState } from "preact/hooks";
import { type DiskContext, type DiskMethod, diskVolume, giveDisk, type Outcome, type Values } from "../../actions";
import { words } from "../../actions/parse";
import type { Disk, Host, Node, RefusedLogin, Service, Session, Volume } from "../../api.gen";
import { ActionForm } from "../../components/action";
import { Command } from "../../components/command";
import { Card, Notice, Page } from "../../components/layout";
import { Loaded } from "../../components/result";
import { useList, useLive } from "../../data/hooks";
import { hasRole, useSession } from "../../data/session";
import { literal } from "../../data/topic";
import { plural, sentence } from "../../format";
import * as apiPath from "../../paths.gen";
import { href, useLocation } from "../../router";
import { pathNodes, targetOf } from "../../topology/model";
import { combine, useDefaultReplicas } from "../parts";
import { missingPaths } from "./model";
import { Paths } from "./paths";
import { refusalCause } from "./sessions";

const methods: [DiskMethod, string, string][] = [
  ["token", "Linux with clusteradm", "One command attaches, formats and mounts the disk."],
  ["script", "Linux without clusteradm", "A shell script sets up open-iscsi and multipath."],
  ["target", "Another initiator", "For Windows, a hypervisor cluster and any other iSCSI initiator."],
];

function Choose({ context, onDone }: { context: DiskContext; onDone(outcome: Outcome, values: Values): void }) {
  const admin = hasRole(useSession(), "admin");
  const [chosen, setMethod] = useState<DiskMethod>();
  const method = chosen ?? (context.initiator ? "target" : admin ? "token" : "script");
  // The action remembers its finished steps, so it must outlive the live updates of the context.
  const current = Object.assign(useState(context)[0], context);
  const action = useMemo(() => giveDisk(method, current), [method]);
  return (
    <Card title="1. Choose the host and the disk">
      <fieldset class="field">
        <legend class="label">Type of host</legend>
        <div class="options">
          {methods.map(([value, label, text]) => (
            <label key={value} class="option">
              <input type="radio" name="method" checked={value === method} onChange={() => setMethod(value)} />
              <span>
                <strong>{label}</strong>
                <span class="detail-note">{text}</span>
              </span>
            </label>
          ))}
        </div>
      </fieldset>
      <ActionForm key={method} action={action} onDone={onDone} />
    </Card>
  );
}

/** Progress shows the logins of a host, which is given by its name or by its initiator name. */
function Progress({ host, values }: { host: string; values: Values }) {
  const name = diskVolume(values);
  const volume = useLive<Volume>(`/v1${href("volumes", name)}`).data;
  const disk = useList<Disk>(apiPath.disks, { q: `volume=${literal(name)} host=${literal(host)}` }).data?.items[0];
  const initiator = values.initiator ? host.toLowerCase() : disk?.initiator;
  const q = initiator && `initiator=${literal(initiator)}`;
  const targets = volume?.luns?.map(targetOf) ?? [];
  const sessions = useList<Session>(q && apiPath.sessions, { q, fields: "node,target" }).data?.items ?? [];
  const refused = useList<RefusedLogin>(q && apiPath.refusedLogins, { q }).data?.items.find((r) =>
    targets.includes(r.target),
  );
  const connected = [...new Set(sessions.filter((s) => targets.includes(s.target)).map((s) => s.node))];
  const nodes = useList<Node>(apiPath.nodes, { fields: "name,roles" }).data?.items ?? [];
  // A host needs only one session at a floating address.
  const paths = { expected: values.address ? connected : volume ? pathNodes(volume, nodes) : [], connected };
  const missing = missingPaths(paths);
  return (
    <div role="status" class="stack">
      {connected.length === 0 ? (
        <Notice tone="busy" title={`Waiting for ${host} to log in…`}>
          This page updates automatically.
        </Notice>
      ) : (
        <Notice
          tone={missing.length > 0 ? "warn" : "ok"}
          title={`Host ${host} is logged in through ${plural(connected.length, "path")}`}
        >
          {missing.length > 0 && (
            <p>The host has no path to {missing.join(", ")} yet, so it cannot follow a failover there.</p>
          )}
          <Paths {...paths} />
        </Notice>
      )}
      {refused && (
        <Notice tone="bad" title="A login was refused">
          {refusalCause(refused)}
        </Notice>
      )}
    </div>
  );
}

/** DiskWizard gives a host a disk. The URL's parameters volume, host and initiator fill in the form. */
export function DiskWizard() {
  const params = useLocation().searchParams;
  const lists = combine(
    useList<Host>(apiPath.hosts),
    useList<Node>(apiPath.nodes, { fields: "name,roles,state" }),
    useList<Volume>(apiPath.volumes, { fields: "uuid,luns" }),
    useList<Disk>(apiPath.disks, { fields: "target" }),
    useList<Service>(apiPath.services, { fields: "resources" }),
    { data: useDefaultReplicas() },
  );
  const [done, setDone] = useState<{ outcome: Outcome; values: Values }>();
  useEffect(() => {
    if (!done) return;
    document.querySelector("main")?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [done]);
  return (
    <Page title="Give a host a disk" parent={{ href: "/hosts", label: "Hosts" }}>
      <div class="stack narrow">
        {done ? (
          <>
            <Card title={`2. Set up ${done.values.host ?? "the hosts"}`}>
              <p>
                {done.outcome.message} Keep this page open until you have finished, because it cannot be shown again.
              </p>
              {done.outcome.warning && <Notice tone="warn">{sentence(done.outcome.warning)}</Notice>}
              {done.outcome.outputs?.map((output) => (
                <Command key={output.label} {...output} />
              ))}
            </Card>
            <Card title="3. Check the connection">
              <div class="stack">
                {(done.values.initiator ? [...new Set(words(done.values.initiator))] : [done.values.host.trim()]).map(
                  (host) => (
                    <Progress key={host} host={host} values={done.values} />
                  ),
                )}
                <div class="row">
                  <a class="button" href={href("volumes", diskVolume(done.values))}>
                    Open the volume
                  </a>
                  <a class="button" href="/hosts">
                    All hosts
                  </a>
                </div>
              </div>
            </Card>
          </>
        ) : (
          <Loaded result={lists}>
            {([hosts, nodes, volumes, disks, services, replicas]) => (
              <Choose
                context={{
                  hosts: hosts.items,
                  nodes: nodes.items.map((n) => n.name),
                  volumes: volumes.items,
                  disks: disks.items,
                  services: services.items,
                  replicas,
                  volume: params.get("volume") ?? undefined,
                  host: params.get("host") ?? undefined,
                  initiator: params.get("initiator") ?? undefined,
                }}
                onDone={(outcome, values) => setDone({ outcome, values })}
              />
            )}
          </Loaded>
        )}
      </div>
    </Page>
  );
}
