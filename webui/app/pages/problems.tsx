// Problems, with their cause and their remedy, on their own page and on the pages of objects.

import { acknowledgeProblem, confirmFence, unacknowledgeProblem } from "../actions";
import type { Fence, Problem } from "../api.gen";
import { ActionButton, AdviceButton } from "../components/action";
import { Command } from "../components/command";
import { Icon } from "../components/icon";
import { Card, Empty, Facts, Page } from "../components/layout";
import { Loaded } from "../components/result";
import { Badge, Time, toneOf } from "../components/status";
import { type Column, ListTable } from "../components/table";
import { useList } from "../data/hooks";
import { literal } from "../data/topic";
import { sentence } from "../format";
import { objectPage } from "../links";
import { useLocation } from "../router";

const problemKey = (p: Problem) => `${p.code} ${p.name} ${p.what}`;
const isAdvice = (p: Problem) => p.severity === "ok";

function Buttons({ problem, fence }: { problem: Problem; fence?: Fence }) {
  const page = objectPage(problem.kind === "disk" ? "host" : problem.kind, problem.name);
  const here = useLocation().pathname;
  return (
    <div class="row">
      {fence && <ActionButton small action={confirmFence(fence)} />}
      <AdviceButton advice={problem.command_action} />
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
                {problem.command && <Command text={problem.command} />}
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
  const needsFence = (p: Problem) => p.kind === "node" && !!p.command?.includes("fence_manual");
  const fences = useList<Fence>(problems.some(needsFence) ? "/v1/fence" : undefined).data?.items;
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
            <Buttons problem={problem} fence={fences?.find((f) => needsFence(problem) && f.node === problem.name)} />
          </li>
        );
      })}
    </ul>
  );
}

/** ObjectProblems shows the problems of one object, and nothing if it has none. */
export function ObjectProblems({ kind, name }: { kind: string; name: string }) {
  const result = useList<Problem>("/v1/problems", { q: `kind=${kind} name=${literal(name)}`, limit: 20 });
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
          path="/v1/problems"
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
