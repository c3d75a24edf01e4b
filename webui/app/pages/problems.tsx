// Problems, with their cause and their remedy, on their own page and on the pages of objects.

import { actionsOf, remedyFor } from "../actions/advice";
import { acknowledgeProblem, unacknowledgeProblem } from "../actions/problems";
import type { Problem } from "../api.gen";
import { ActionButton } from "../components/action";
import { AdviceButton } from "../components/advice";
import { Command } from "../components/command";
import { Icon } from "../components/icon";
import { Card, Empty, Facts, LastResort, Page } from "../components/layout";
import { Loaded } from "../components/result";
import { Badge, Time, toneOf } from "../components/status";
import { type Column, ListTable } from "../components/table";
import { useList } from "../data/hooks";
import { literal } from "../data/topic";
import { sentence } from "../format";
import { commandLink, objectPage } from "../links";
import * as apiPath from "../paths.gen";
import { useLocation } from "../router";

const problemKey = (p: Problem) => `${p.code} ${p.name} ${p.what}`;
const isAdvice = (p: Problem) => p.severity === "ok";

const pageOf = ({ kind, name }: Problem) => objectPage(kind === "disk" ? "host" : kind, name);

/** Remedies has the buttons for a problem. The command is shown only if the console cannot run it. */
function Remedies({ problem }: { problem: Problem }) {
  const { command, command_action: suggested } = problem;
  const { pathname, search } = useLocation();
  const hasForm = !!remedyFor(suggested);
  const link = hasForm ? undefined : commandLink(suggested);
  const buttons = (lastResort: boolean) => [
    ...actionsOf(problem)
      .filter((advice) => !!advice.last_resort === lastResort && remedyFor(advice))
      .map((advice) => <AdviceButton key={advice.name} primary advice={advice} />),
    ...(command && !hasForm && !link && !!suggested?.last_resort === lastResort
      ? [<Command key={command} text={command} />]
      : []),
  ];
  const [safe, dangerous] = [buttons(false), buttons(true)];
  if (link && link.href !== pageOf(problem) && link.href !== pathname + search) {
    safe.push(
      <a key={link.href} class="button small" href={link.href}>
        {link.label}
      </a>,
    );
  }
  return (
    <>
      {safe.length > 0 && <div class="row remedies">{safe}</div>}
      {dangerous.length > 0 && <LastResort>{dangerous}</LastResort>}
    </>
  );
}

function Buttons({ problem }: { problem: Problem }) {
  const page = pageOf(problem);
  const here = useLocation().pathname;
  return (
    <div class="row">
      {page && page !== here && (
        <a class="button small" href={page}>
          Open<span class="visually-hidden">{` ${problem.kind} ${problem.name ?? ""}`}</span>
        </a>
      )}
      <ActionButton small action={(problem.acknowledgment ? unacknowledgeProblem : acknowledgeProblem)(problem)} />
    </div>
  );
}

function Explanation({ problem, similar = [] }: { problem: Problem; similar?: Problem[] }) {
  const names = similar.slice(0, 8).map((p) => p.name);
  const ack = problem.acknowledgment;
  return (
    <div class="problem-body">
      <strong>{sentence(problem.what).replace(/\.$/, "")}</strong>
      <Facts
        items={[
          ["Cause", sentence(problem.cause)],
          [
            "Action",
            (problem.action || problem.command) && (
              <>
                {sentence(problem.action)}
                <Remedies problem={problem} />
              </>
            ),
          ],
          [
            "Also",
            names.length > 0 &&
              `The same applies to ${names.join(", ")}${similar.length > names.length ? " and others" : ""}.`,
          ],
          [
            "Note",
            ack && (
              <>
                Acknowledged by {ack.by} at <Time value={ack.time} />. {ack.comment}
                {ack.suspended && " The acknowledgment is suspended, because the state has changed."}
              </>
            ),
          ],
        ]}
      />
    </div>
  );
}

/** ProblemList shows problems with their buttons. similar returns the problems that one entry also stands for. */
export function ProblemList({ problems, similar }: { problems: Problem[]; similar?(problem: Problem): Problem[] }) {
  return (
    <ul class="items">
      {problems.map((problem) => {
        const tone = isAdvice(problem) ? "info" : toneOf(problem.severity);
        return (
          <li key={problemKey(problem)} class={`problem tone-${tone}`} data-code={problem.code}>
            <Icon name={tone} />
            <div>
              <span class="visually-hidden">{isAdvice(problem) ? "advice" : problem.severity}: </span>
              <Explanation problem={problem} similar={similar?.(problem)} />
            </div>
            <Buttons problem={problem} />
          </li>
        );
      })}
    </ul>
  );
}

/** ObjectProblems shows the problems of one object, and nothing if it has none. */
export function ObjectProblems({ kind, name }: { kind: string; name: string }) {
  const result = useList<Problem>(apiPath.problems, { q: `kind=${kind} name=${literal(name)}`, limit: 20 });
  if (!result.error && !result.data?.total) return null;
  return (
    <Card flush>
      <Loaded result={result}>{({ items }) => <ProblemList problems={items} />}</Loaded>
    </Card>
  );
}

const columns: Column<Problem>[] = [
  {
    header: "Severity",
    sort: "severity",
    cell: (p) => {
      if (p.acknowledgment && !p.acknowledgment.suspended) return <Badge state="acknowledged" tone="off" />;
      return isAdvice(p) ? <Badge state="advice" tone="info" /> : <Badge state={p.severity} />;
    },
  },
  { header: "Problem", sort: "code", cell: (p) => <Explanation problem={p} /> },
  { header: "Actions", kind: "actions", cell: (p) => <Buttons problem={p} /> },
];

/** ProblemsPage lists all problems, including advice and those that are acknowledged. */
export function ProblemsPage() {
  return (
    <Page
      title="Problems"
      parent={{ href: "/", label: "Overview" }}
      description="Each affected object has a row of its own. Advice and acknowledged problems do not affect the cluster's health."
    >
      <Card flush>
        <ListTable
          label="Problems"
          path={apiPath.problems}
          sort="-severity"
          columns={columns}
          rowKey={problemKey}
          pageSize={25}
          empty={<Empty icon="ok" title="There are no known problems" />}
        />
      </Card>
    </Page>
  );
}
