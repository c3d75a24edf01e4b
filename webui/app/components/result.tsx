// The display of errors, and of data that is still loading.

import type { ComponentChildren } from "preact";
import { remedyFor } from "../actions/advice";
import type { ErrorBody } from "../api.gen";
import { outage } from "../data/stream";
import type { Result } from "../data/topic";
import { dateTime, sentence } from "../format";
import { useStore } from "../store";
import { AdviceButton } from "./advice";
import { Command } from "./command";
import { LastResort, Notice } from "./layout";

const command = /^(apt|dnf|mpathconf|clusteradm|clusterd|systemctl|journalctl) /;

/** NextStep shows the server's advice, which is either a command or a sentence. */
export function NextStep({ text, label }: { text: string | undefined; label?: string }) {
  if (!text) return null;
  // Advice such as "clusteradm disk attach VOLUME, on n2" cannot be pasted into a shell.
  return command.test(text) && !/, | with the /.test(text) ? (
    <Command label={label} text={text} />
  ) : (
    <p>{command.test(text) ? `In a shell, run ${text}.` : sentence(text)}</p>
  );
}

/** NextAction shows the advice of an error, with the button that follows it. */
export function NextAction({ error: { next, next_action: advice } }: { error: ErrorBody["error"] }) {
  const step = (
    <>
      <NextStep label={advice?.last_resort ? undefined : "Next step"} text={next} />
      {remedyFor(advice) && (
        <div>
          <AdviceButton advice={advice} />
        </div>
      )}
    </>
  );
  return advice?.last_resort ? <LastResort>{step}</LastResort> : step;
}

/** ErrorNotice shows what has failed, why, and what to do next. */
export function ErrorNotice({ error, children }: { error: ErrorBody["error"]; children?: ComponentChildren }) {
  return (
    <Notice tone="bad">
      <p role="alert" data-code={error.code} data-reason={error.reason}>
        {sentence(error.message)}
      </p>
      <NextAction error={error} />
      {children}
    </Notice>
  );
}

/** Loaded renders the data of a result. If a later read has failed, it also shows the error and the data's age. */
export function Loaded<T>({ result, children }: { result: Result<T>; children(data: T): ComponentChildren }) {
  const { data, error, time } = result;
  // During an outage, the banner already explains why the data is old.
  const explained = useStore(outage) && data !== undefined;
  return (
    <>
      {error && !explained && (
        <ErrorNotice error={error}>
          {data !== undefined && time && <p>The data below is from {dateTime(time)}.</p>}
        </ErrorNotice>
      )}
      {data !== undefined ? children(data) : !error && <p class="loading">Loading…</p>}
    </>
  );
}
