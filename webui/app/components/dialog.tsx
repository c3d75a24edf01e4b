// Dialogs and menus. They are native elements, so the browser traps the focus and handles Escape.

import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Icon } from "./icon";

/** Dialog is a modal dialog that is open while it is rendered. It returns the focus when it closes. */
export function Dialog({ title, onClose, children }: { title: string; onClose(): void; children: ComponentChildren }) {
  const ref = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const dialog = ref.current;
    const opener = document.activeElement as HTMLElement | null;
    dialog?.showModal();
    dialog?.querySelector<HTMLElement>(".dialog-body :is(input, select, textarea):not(details *)")?.focus();
    return () => {
      dialog?.close();
      // The action may have removed the row that held the button.
      (opener?.isConnected ? opener : document.querySelector("main"))?.focus({ preventScroll: true });
    };
  }, []);
  return (
    <dialog ref={ref} class="dialog" aria-labelledby={id} onCancel={onClose}>
      <div class="dialog-head">
        <h2 id={id}>{title}</h2>
        <button type="button" class="button small quiet" aria-label="Close" onClick={onClose}>
          <Icon name="close" />
        </button>
      </div>
      <div class="dialog-body">{children}</div>
    </dialog>
  );
}

interface MenuProps {
  /** button is the content of the button, and label its accessible name if the content is only an icon. */
  button: ComponentChildren;
  label?: string;
  class?: string;
  /** children returns the items, which have the class "menu-item". It is called only while the menu is open. */
  children(): ComponentChildren;
}

/** Menu is a button that opens a list of buttons and links. */
export function Menu({ button, label, class: className = "button", children }: MenuProps) {
  const [open, setOpen] = useState(false);
  const trigger = useRef<HTMLButtonElement>(null);
  const menu = useRef<HTMLDivElement>(null);
  const id = useId();
  const items = () => [...(menu.current?.querySelectorAll<HTMLElement>(".menu-item") ?? [])];

  useLayoutEffect(() => {
    const element = menu.current;
    if (!open || !element || !trigger.current) return;
    const anchor = trigger.current.getBoundingClientRect();
    const { offsetWidth: width, offsetHeight: height } = element;
    const top = anchor.bottom + height + 8 > innerHeight ? anchor.top - height - 4 : anchor.bottom + 4;
    element.style.top = `${Math.max(4, top)}px`;
    element.style.left = `${Math.max(4, anchor.right - width)}px`;
    items()[0]?.focus();
  }, [open]);

  const move = (event: KeyboardEvent) => {
    const step = event.key === "ArrowDown" ? 1 : event.key === "ArrowUp" ? -1 : 0;
    if (!step) return;
    event.preventDefault();
    const all = items();
    all.at((all.indexOf(document.activeElement as HTMLElement) + step) % all.length)?.focus();
  };
  // The button gets the focus before the item's handler runs, so a dialog returns the focus there.
  const close = (event: MouseEvent) => {
    if (!(event.target as Element).closest(".menu-item")) return;
    menu.current?.hidePopover();
    trigger.current?.focus();
  };
  return (
    <>
      <button ref={trigger} type="button" class={className} aria-label={label} aria-expanded={open} popovertarget={id}>
        {button}
      </button>
      {/* biome-ignore lint/a11y/noStaticElementInteractions: the handlers serve the buttons inside */}
      <div
        ref={menu}
        id={id}
        class="menu"
        popover="auto"
        onToggle={(event) => setOpen(event.newState === "open")}
        onKeyDown={move}
        onClickCapture={close}
      >
        {open && children()}
      </div>
    </>
  );
}
