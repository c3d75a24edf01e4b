// The first page: what is wrong and what to do, what would fail next, and how fast and full the cluster is.

import type { Capacity, Count, History, List, Summary, VolumeRates } from "../api.gen";
import { Forecast, Performance, pauseText, RateStats, useHistory } from "../charts/performance";
import { Icon } from "../components/icon";
import { Card, Facts, Notice, Page, Stat } from "../components/layout";
import { Loaded } from "../components/result";
import { None, Time, type Tone, Unknown } from "../components/status";
import { useCurrent, useGet, useMeasured, useSummary } from "../data/hooks";
import { groupProblems } from "../data/problems";
import { outage, quorumLost } from "../data/stream";
import { withQuery } from "../data/topic";
import { bytes, count, latency, plural } from "../format";
import * as apiPath from "../paths.gen";
import { href } from "../router";
import { useStore } from "../store";
import { Topology } from "../topology/diagram";
import { ProblemList } from "./problems";
import { RecentEvents } from "./recent-events";

const shownProblems = 4;

function Problems({ summary }: { summary: Summary }) {
  const down = useStore(outage);
  const lost = useStore(quorumLost);
  const { total } = summary.problem_count;
  if (summary.stale && (!lost || total === 0)) {
    return <Notice tone="unknown">The health of the cluster is unknown until a leader responds.</Notice>;
  }
  const others = [
    summary.advice_count > 0 && plural(summary.advice_count, "recommendation"),
    summary.acknowledged_count > 0 && plural(summary.acknowledged_count, "acknowledged problem"),
  ].filter(Boolean);
  if (total === 0) {
    return (
      <Notice tone={down ? "unknown" : "ok"}>
        <p>
          <strong>{down ? "The cluster was healthy at the last contact." : "The cluster is healthy."}</strong>{" "}
          {others.length > 0 ? <a href="/problems">See {others.join(" and ")}</a> : "There are no known problems."}
        </p>
      </Notice>
    );
  }
  // The loss of one node degrades many volumes, which would push everything else off the screen.
  const groups = groupProblems(summary.problems);
  const complete = summary.problems?.length === total;
  const all = (
    <a class="button small quiet" href="/problems">
      {complete && groups.length <= shownProblems ? "Show details" : "Show all"}
    </a>
  );
  return (
    <Card title={`${complete ? "" : "At least "}${plural(groups.length, "problem")}`} actions={all} flush>
      <ProblemList
        problems={groups.slice(0, shownProblems).map(([first]) => first)}
        similar={(p) => groups.find(([first]) => first === p)?.slice(1) ?? []}
      />
    </Card>
  );
}

/** BusyServices counts the services that are starting or stopping. A service that moves does both in turn. */
function BusyServices({ services }: { services: Count }) {
  const counts = ["starting", "stopping"].flatMap((state) => {
    const n = services.by_state?.[state];
    return n ? `${plural(n, "service is", "services are")} ${state}` : [];
  });
  if (counts.length === 0) return null;
  return (
    <Notice tone="busy">
      <p>
        <strong>{counts.join(", and ")}.</strong> Clients cannot use a service until it has started.{" "}
        <a href="/services">See the services</a>
      </p>
    </Notice>
  );
}

/** exceptions describes the objects that are not in the good state. */
function exceptions(objects: Count, good: string, bad: string): { note: string; tone?: Tone } {
  const states = Object.entries(objects.by_state ?? {}).filter(([state]) => state !== good);
  if (objects.total === 0) return { note: "none yet" };
  if (states.length === 0) return { note: `all ${good === "ok" ? "healthy" : good}`, tone: "ok" };
  const note = states.map(([state, n]) => `${count(n)} ${state === "no-quorum" ? "unknown" : state}`).join(", ");
  return { note, tone: objects.by_state?.[bad] ? "bad" : "warn" };
}

/** FreeSpace shows how much more data new volumes can store, as `clusteradm capacity` does. */
function FreeSpace() {
  const result = useGet<Capacity>(apiPath.capacity, 10);
  const capacity = useMeasured(result);
  if (!capacity) {
    const reason = result.error?.message ?? (result.data ? "The cluster has no quorum." : "The value is loading.");
    return <Stat label="Free space" value={<Unknown reason={reason} />} note="not reported" />;
  }
  const { free, nodes, replicas } = capacity;
  const note = `with ${plural(replicas, "replica")}`;
  if (nodes < replicas) {
    const reason = `New volumes need ${plural(replicas, "storage node")}, but ${plural(nodes, "is", "are")} online.`;
    return <Stat label="Free space" value={<Unknown reason={reason} />} note={note} />;
  }
  return <Stat label="Free space" value={bytes(free)} note={note} />;
}

function Inventory({ summary: { nodes, volumes } }: { summary: Summary }) {
  return (
    <>
      <Stat label="Nodes" value={<a href="/nodes">{count(nodes.total)}</a>} {...exceptions(nodes, "online", "lost")} />
      <Stat
        label="Volumes"
        value={<a href="/volumes">{count(volumes.total)}</a>}
        {...exceptions(volumes, "ok", "faulted")}
      />
      <FreeSpace />
    </>
  );
}

function nextFailure({ quorum, stale, last_replica: last, unreplicated }: Summary) {
  if (stale) return <Unknown reason="The cluster has no quorum." />;
  const tone = quorum.survives > 0 && last === 0 && !unreplicated ? "ok" : "warn";
  return (
    <>
      <span class={`toned tone-${tone}`}>
        <Icon name={tone} />
      </span>{" "}
      {quorum.survives > 0
        ? `Quorum survives the loss of ${plural(quorum.survives, "voter")}.`
        : "The loss of a voter stops the cluster."}
      {last > 0 && ` ${plural(last, "volume has", "volumes have")} only one in-sync replica left.`}
      {unreplicated > 0 && ` ${plural(unreplicated, "volume has", "volumes have")} no second replica.`}
    </>
  );
}

function Outlook({ summary }: { summary: Summary }) {
  const query = { q: "write_p99_ns>0", sort: "-write_p99_ns", limit: 1 };
  const rates = useGet<List<VolumeRates>>(withQuery(apiPath.rates, query), 10);
  const day = useGet<History>(`${apiPath.history}?range=24h`, 10);
  const [measured, recorded] = [useMeasured(rates), useCurrent(day)];
  const slowest = measured?.items[0];
  const pause = recorded?.longest_failover;
  const running = (summary.tasks.by_state?.running ?? 0) + (summary.tasks.by_state?.waiting ?? 0);
  const unknown = (error?: { message: string }) => (
    <Unknown reason={error?.message ?? (summary.stale ? "The cluster has no quorum." : "The value is loading.")} />
  );
  return (
    <Card title="At a glance">
      <Facts
        items={[
          ["Next failure", nextFailure(summary)],
          [
            "Slowest",
            slowest?.write_p99_ns ? (
              <>
                <a href={href("volumes", slowest.name)}>{slowest.name}</a>, write p99 {latency(slowest.write_p99_ns)}
              </>
            ) : measured ? (
              <None text="No writes were measured." />
            ) : (
              unknown(rates.error)
            ),
          ],
          [
            "Longest failover",
            pause ? (
              <>
                <a href={href("volumes", pause.volume)}>{pause.volume}</a>, {pauseText(pause)} at{" "}
                <Time value={pause.time} />
              </>
            ) : recorded ? (
              <None text="None in 24 hours." />
            ) : (
              unknown(day.error)
            ),
          ],
          ["Provisioned", `${bytes(summary.provisioned)} in ${plural(summary.volumes.total, "volume")}`],
          ["Forecast", <Forecast key="forecast" />],
          [
            "Hosts",
            summary.initiators === undefined ? (
              <Unknown reason="The cluster has no quorum." />
            ) : (
              `${count(summary.initiators)} logged in, with ${plural(summary.sessions ?? 0, "session")}`
            ),
          ],
          ["Tasks", running > 0 && <a href="/tasks">{count(running)} unfinished</a>],
        ]}
      />
    </Card>
  );
}

function FirstSteps() {
  return (
    <Card title="Get started">
      <p class="muted">The cluster has no volumes yet. Choose what you want to set up first.</p>
      <div class="row">
        <a class="button primary" href="/hosts/new-disk">
          <Icon name="host" />
          Give a host a disk
        </a>
        <a class="button" href="/volumes">
          <Icon name="volume" />
          Create a volume
        </a>
        <a class="button" href="/filesystems">
          <Icon name="filesystem" />
          Create a shared filesystem
        </a>
        <a class="button" href="/nodes">
          <Icon name="node" />
          Add a node
        </a>
      </div>
    </Card>
  );
}

/** OverviewPage is the first page. */
export function OverviewPage() {
  const history = useHistory({});
  const lost = useStore(quorumLost);
  return (
    <Page title="Overview">
      <Loaded result={useSummary()}>
        {(summary) => (
          <>
            <Problems summary={summary} />
            {!summary.stale && <BusyServices services={summary.services} />}
            {lost && <Notice tone="bad">A node without quorum stops its services, and soon afterward its I/O.</Notice>}
            {summary.volumes.total === 0 && <FirstSteps />}
            <div class="stats six">
              <Inventory summary={summary} />
              <RateStats history={history} />
            </div>
            {summary.volumes.total === 0 ? (
              <div class="split">
                <Topology />
                <RecentEvents />
              </div>
            ) : (
              <div class="dashboard">
                <div class="split">
                  <Topology />
                  <div class="stack">
                    <Outlook summary={summary} />
                    <RecentEvents />
                  </div>
                </div>
                <Performance history={history} />
              </div>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}
