// Short messages about the result of an action, and announcements for screen readers.

import { Store, useStore } from "../store";
import { Icon } from "./icon";
import { Notice } from "./layout";
import type { Tone } from "./status";

interface Toast {
  text: string;
  tone: Tone;
}

const toasts = new Store<Toast[]>([]);
const announcement = new Store("");

function dismiss(gone: Toast): void {
  toasts.set(toasts.value.filter((t) => t !== gone));
}

/** toast shows a message. A warning or an error stays until the user dismisses it. */
export function toast(text: string, tone: Tone = "ok"): void {
  const added = { text, tone };
  toasts.set([...toasts.value.filter((t) => t.text !== text), added]);
  if (tone !== "warn" && tone !== "bad") setTimeout(() => dismiss(added), 8000);
}

/** announce makes screen readers read a text that is not shown. */
export function announce(text: string): void {
  announcement.set(text);
}

/** Toasts holds the live regions. The shell renders it once. */
export function Toasts() {
  return (
    <>
      <div class="toasts" role="status" aria-atomic="false">
        {useStore(toasts).map((t) => (
          <Notice key={t.text} tone={t.tone}>
            <div class="toast">
              {t.text}
              <button type="button" class="button small quiet" aria-label="Dismiss" onClick={() => dismiss(t)}>
                <Icon name="close" />
              </button>
            </div>
          </Notice>
        ))}
      </div>
      <div class="visually-hidden" id="announcements" aria-live="polite">
        {useStore(announcement)}
      </div>
    </>
  );
}
