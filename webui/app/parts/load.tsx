// The parts of the console's code that are loaded only when a page needs them.

import type { ComponentChildren } from "preact";
import { useLayoutEffect } from "preact/hooks";
import { Notice } from "../components/layout";
import { Store, useStore } from "../store";

const explanations = {
  unreachable: "The node that serves this page does not respond. Continue on another node, or reload the page later.",
  upgraded: "The node now runs another version of Blockhouse. Reload the page to use that version.",
  interrupted: "The download was interrupted. Reload the page to try again.",
};

type Failure = keyof typeof explanations;

/** diagnose returns why a part could not be loaded, because the error of import() does not say. */
async function diagnose(): Promise<Failure> {
  try {
    // The name of this file changes whenever the name of a part does.
    const own = await fetch(import.meta.url, {
      method: "HEAD",
      cache: "no-store",
      signal: AbortSignal.timeout(10_000),
    });
    return own.status === 404 ? "upgraded" : own.ok ? "interrupted" : "unreachable";
  } catch {
    return "unreachable";
  }
}

/** Part is a module that is downloaded on its first use. */
export class Part<T> {
  readonly state = new Store<{ module?: T; failure?: Failure }>({});
  private loading = false;

  constructor(private readonly importModule: () => Promise<T>) {}

  /** load starts the download, unless it is running or has succeeded. */
  async load(): Promise<void> {
    if (this.loading || this.state.value.module) return;
    this.loading = true;
    try {
      this.state.set({ module: await this.importModule() });
    } catch {
      this.state.set({ failure: await diagnose() });
    }
    this.loading = false;
  }
}

interface WithPartProps<T> {
  part: Part<T>;
  /** what names the content in the message about a failed download, such as "The chart". */
  what: string;
  /** frame wraps the text that stands in for the content. */
  frame(text: ComponentChildren): ComponentChildren;
  children(module: T): ComponentChildren;
}

/** WithPart loads a part, and renders the content that needs it or the reason why it is missing. */
export function WithPart<T>({ part, what, frame, children }: WithPartProps<T>) {
  const { module, failure } = useStore(part.state);
  useLayoutEffect(() => void part.load(), [part]);
  if (module) return children(module);
  if (!failure) return frame(<p class="loading">Loading…</p>);
  // A browser may remember a failed import until the page is reloaded.
  return frame(
    <Notice tone="bad">
      <p role="alert" data-code="not_loaded" data-reason={failure}>
        {what} could not be loaded. {explanations[failure]}
      </p>
      <div class="row">
        <button type="button" class="button small" onClick={() => location.reload()}>
          Reload the page
        </button>
      </div>
    </Notice>,
  );
}
