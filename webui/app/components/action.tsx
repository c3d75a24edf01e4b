// Buttons, menus, forms and the dialog for the actions in ../actions.

import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import {
  type Action,
  commandLine,
  type Field,
  initialValues,
  type Outcome,
  perform,
  validate,
  visibleFields,
} from "../actions/action";
import { type APIError, send, toAPIError } from "../data/client";
import { useBlocked } from "../data/session";
import { sentence } from "../format";
import { useStore } from "../store";
import { Command } from "./command";
import { Dialog, Menu } from "./dialog";
import { FieldInput } from "./field";
import { Icon, type IconName } from "./icon";
import { Notice } from "./layout";
import { type Done, type Opened, openAction, opened, openOutcome } from "./opened";
import { ErrorNotice } from "./result";
import { toast } from "./toast";

/** OutcomeView shows the result of an action, with the texts that the user must copy. */
export function OutcomeView({ outcome }: { outcome: Outcome }) {
  return (
    <>
      {outcome.failures ? (
        <Notice tone="bad" title={outcome.message}>
          <ul class="object-list" aria-label="Failures">
            {outcome.failures.map(({ name, cause }) => (
              <li key={name}>
                <strong>{name}:</strong> {sentence(cause)}
              </li>
            ))}
          </ul>
        </Notice>
      ) : (
        <Notice tone="ok">{sentence(outcome.message)}</Notice>
      )}
      {outcome.warning && (
        <Notice tone="warn">
          {outcome.warning.split("\n").map((line) => (
            <p key={line}>{sentence(line)}</p>
          ))}
        </Notice>
      )}
      {outcome.outputs?.map((output) => (
        <Command key={output.label} {...output} />
      ))}
    </>
  );
}

/** ActionForm is the form of an action. It keeps its input when the action fails. */
export function ActionForm({ action, onDone, onCancel }: { action: Action; onDone: Done; onCancel?(): void }) {
  const [values, setValues] = useState(() => initialValues(action));
  const [attempts, setAttempts] = useState(0);
  const [busy, setBusy] = useState(false);
  const [failure, setFailure] = useState<APIError>();
  const form = useRef<HTMLFormElement>(null);
  const blocked = useBlocked()(action.role);
  const errors = attempts > 0 ? validate(action, values) : {};

  useLayoutEffect(() => {
    const invalid = form.current?.querySelector<HTMLElement>("[aria-invalid=true]");
    invalid?.closest("details")?.setAttribute("open", "");
    invalid?.focus();
  }, [attempts]);
  useLayoutEffect(() => {
    if (!failure) return;
    form.current?.querySelector(".form-buttons")?.scrollIntoView({ block: "nearest" });
    // On a phone, the buttons are always visible, so they do not bring the error into view.
    form.current?.querySelector(".notice:has([role=alert])")?.scrollIntoView({ block: "nearest" });
  }, [failure]);

  const submit = async (event: Event) => {
    event.preventDefault();
    if (busy || blocked) return;
    setAttempts(attempts + 1);
    setFailure(undefined);
    if (Object.keys(validate(action, values)).length > 0) return;
    setBusy(true);
    try {
      onDone(await perform(action, values, (request, verify) => send(request, values.confirm?.trim(), verify)), values);
    } catch (caught) {
      const error = toAPIError(caught);
      setFailure(error);
      // The user may have closed the dialog while the request was running.
      if (!form.current?.isConnected) toast(`${action.title} failed. ${sentence(error.message)}`, "bad");
    }
    setBusy(false);
  };

  const input = (field: Field) => (
    <FieldInput
      key={field.name}
      field={field}
      value={values[field.name] ?? ""}
      error={errors[field.name]}
      onChange={(value) => setValues((old) => ({ ...old, [field.name]: value }))}
    />
  );
  const fields = visibleFields(action, values);
  const advanced = fields.filter((f) => f.advanced);
  const command = commandLine(action, values);
  return (
    <form ref={form} class="stack" noValidate onSubmit={submit}>
      <p class="muted">{action.description}</p>
      {fields.filter((f) => !f.advanced).map(input)}
      {advanced.length > 0 && (
        <details class="advanced">
          <summary>More options</summary>
          <div class="stack">{advanced.map(input)}</div>
        </details>
      )}
      {action.confirm && (
        <Notice tone="warn">
          {action.confirm.warning}
          {action.confirm.items && (
            <ul class="object-list" aria-label="Selected objects">
              {action.confirm.items.map((item) => (
                <li key={item}>{item}</li>
              ))}
            </ul>
          )}
        </Notice>
      )}
      {action.confirm &&
        input({ name: "confirm", label: `Type ${action.confirm.word} to confirm`, kind: "text", required: true })}
      {command && <Command label="Same as" text={command} />}
      {failure && <ErrorNotice error={failure} />}
      {blocked && <Notice tone="warn">{blocked}</Notice>}
      <div class="form-buttons">
        {onCancel && (
          <button type="button" class="button" onClick={onCancel}>
            {busy ? "Continue in the background" : "Cancel"}
          </button>
        )}
        <button
          type="submit"
          class={action.danger ? "button primary danger" : "button primary"}
          aria-disabled={busy || !!blocked}
          title={blocked}
        >
          {busy ? "Working…" : (action.submit ?? action.label)}
        </button>
      </div>
    </form>
  );
}

function ActionDialog({ entry }: { entry: Opened }) {
  const { action, outcome } = entry;
  const close = () => opened.set(opened.value.filter((other) => other !== entry));
  const done: Done = (result, values) => {
    close();
    // An output can be a secret that is shown only once, so it opens a dialog even if this one was closed.
    if (result.outputs?.length || result.warning || result.failures) openOutcome(action, result);
    else toast(sentence(result.message));
    entry.onDone?.(result, values);
  };
  return (
    <Dialog title={action.title} onClose={close}>
      {outcome ? (
        <div class="stack">
          <OutcomeView outcome={outcome} />
          <div class="form-buttons">
            <button type="button" class="button primary" onClick={close}>
              Done
            </button>
          </div>
        </div>
      ) : (
        <ActionForm action={action} onDone={done} onCancel={close} />
      )}
    </Dialog>
  );
}

/** ActionDialogs renders the dialogs that openAction has opened. The shell renders it once. */
export function ActionDialogs() {
  return useStore(opened).map((entry) => <ActionDialog key={entry.id} entry={entry} />);
}

interface ActionButtonProps {
  action: Action;
  /** disabled is the reason why the action does not apply now. Roles, quorum and outages are checked anyway. */
  disabled?: string | false;
  primary?: boolean;
  small?: boolean;
  icon?: IconName;
  onDone?: Done;
  /** children replace the action's label. */
  children?: ComponentChildren;
}

/**
 * ActionButton opens the dialog of an action. A disabled button keeps the focus, has its reason as
 * its description, and shows the reason when it is pressed.
 */
export function ActionButton({ action, disabled, primary, small, icon, onDone, children }: ActionButtonProps) {
  const reason = useBlocked()(action.role) ?? (disabled || undefined);
  return (
    <button
      type="button"
      class={["button", primary && "primary", small && "small", action.danger && "danger"].filter(Boolean).join(" ")}
      aria-disabled={reason ? true : undefined}
      title={reason}
      onClick={() => (reason ? toast(reason, "info") : openAction(action, onDone))}
    >
      {icon && <Icon name={icon} />}
      {children ?? action.label}
    </button>
  );
}

/** MenuEntry is an action, an action with a callback, or a link. An ActionMenu skips false entries. */
export type MenuEntry = Action | { action: Action; onDone: Done } | { href: string; label: string } | false | undefined;

function MenuItems({ entries }: { entries: MenuEntry[] }) {
  const blocked = useBlocked();
  const reasons = new Set<string>();
  const items = entries.map((entry) => {
    if (!entry) return null;
    if ("href" in entry) {
      return (
        <a key={entry.label} class="menu-item" href={entry.href}>
          {entry.label}
        </a>
      );
    }
    const { action, onDone } = "action" in entry ? entry : { action: entry, onDone: undefined };
    const reason = blocked(action.role);
    if (reason) reasons.add(reason);
    return (
      <button
        key={action.title}
        type="button"
        class={action.danger ? "menu-item danger" : "menu-item"}
        aria-disabled={reason ? true : undefined}
        title={reason}
        onClick={() => (reason ? toast(reason, "info") : openAction(action, onDone))}
      >
        {action.label}
      </button>
    );
  });
  return (
    <>
      {items}
      {reasons.size > 0 && <p class="menu-note">{[...reasons].join(" ")}</p>}
    </>
  );
}

interface ActionMenuProps {
  /** of names the object, such as "volume db". */
  of: string;
  /** entries is called only while the menu is open, so a long table stays cheap. */
  entries(): MenuEntry[];
  /** small selects the button for a table's row. */
  small?: boolean;
}

/** ActionMenu is a button that opens a list of actions. */
export function ActionMenu({ of, entries, small }: ActionMenuProps) {
  return (
    <Menu class={small ? "button small quiet" : "button"} label={`Actions for ${of}`} button={<Icon name="more" />}>
      {() => <MenuItems entries={entries()} />}
    </Menu>
  );
}
