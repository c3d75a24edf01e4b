// The button for an action that the server suggests.

import { type Context, remedyFor } from "../actions/advice";
import type * as api from "../api.gen";
import { get, toAPIError } from "../data/client";
import { sentence } from "../format";
import { openInstead } from "./opened";
import { toast } from "./toast";

let loadActions: () => Promise<Context["act"]>;

/** startAdvice sets the function that downloads the actions. They are bundled with the pages, which import this file. */
export function startAdvice(load: typeof loadActions): void {
  loadActions = load;
}

/**
 * AdviceButton opens the form for an action that the server suggests. It is absent if there is no such
 * form. A last resort is never highlighted, even with primary.
 */
export function AdviceButton({ advice, primary }: { advice: api.Action | undefined; primary?: boolean }) {
  const remedy = remedyFor(advice);
  if (!remedy) return null;
  const open = () =>
    loadActions()
      .then((act) => remedy.build({ act, get }))
      .then(openInstead, (error) => toast(`The form cannot be opened. ${sentence(toAPIError(error).message)}`, "bad"));
  return (
    <button
      type="button"
      class={primary && !advice?.last_resort ? "button small primary" : "button small"}
      onClick={open}
    >
      {remedy.label}
    </button>
  );
}
