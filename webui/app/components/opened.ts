// The list of the open dialogs of actions.

import type { Action, Outcome, Values } from "../actions/action";
import { Store } from "../store";

/** Done is called after an action has succeeded. */
export type Done = (outcome: Outcome, values: Values) => void;

/** Opened is an open dialog. It shows the form of the action, or the outcome if it has one. */
export interface Opened {
  id: number;
  action: Action;
  onDone?: Done;
  outcome?: Outcome;
}

/** opened belongs to the shell, so a dialog stays open when a live update removes the row that opened it. */
export const opened = new Store<Opened[]>([]);
let lastID = 0;

/** openAction opens the dialog of an action. */
export function openAction(action: Action, onDone?: Done): void {
  opened.set([...opened.value, { id: ++lastID, action, onDone }]);
}

/** openInstead opens the dialog of an action in place of the open form that it repeats with other arguments. */
export function openInstead(action: Action): void {
  opened.set(opened.value.filter((other) => other.outcome || other.action.title !== action.title));
  openAction(action);
}

/** openOutcome opens a dialog with the result of an action. */
export function openOutcome(action: Action, outcome: Outcome): void {
  opened.set([...opened.value, { id: ++lastID, action, outcome }]);
}
