// Text that the user copies into a shell or saves as a file.

import { useLayoutEffect, useState } from "preact/hooks";
import type { Output } from "../actions/action";
import { Icon } from "./icon";
import { announce, toast } from "./toast";

/** download saves text as a file on the user's machine. */
export function download(filename: string, text: string): void {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
  link.download = filename;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

/** Command shows a command or another text with a button that copies it. A filename adds a download button. */
export function Command({ text, label, filename, unique }: Partial<Output> & { text: string }) {
  const [copied, setCopied] = useState(false);
  const [saved, setSaved] = useState(false);
  useLayoutEffect(() => {
    if (!unique || saved) return;
    const ask = (event: Event) => event.preventDefault();
    addEventListener("beforeunload", ask);
    return () => removeEventListener("beforeunload", ask);
  }, [unique, saved]);
  const save = (name: string) => {
    download(name, text);
    setSaved(true);
  };
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(text);
    } catch {
      toast("The browser does not allow copying. Select the text and copy it by hand.", "warn");
      return;
    }
    setCopied(true);
    setSaved(true);
    announce(`Copied ${label ?? text}`);
    setTimeout(() => setCopied(false), 2000);
  };
  // A browser would otherwise break a line between the hyphens of a flag.
  const parts = text.split(/((?<= )--?[a-z][\w-]{0,24})/);
  const long = text.length > 400 || text.split("\n").length > 8;
  return (
    <div>
      {label && <span class="label">{label}</span>}
      <div class={long ? "command long" : "command"}>
        <pre tabIndex={long ? 0 : undefined}>
          <code>
            {parts.map((part, i) =>
              i % 2 ? (
                <span key={String(i)} class="nowrap">
                  {part}
                </span>
              ) : (
                part
              ),
            )}
          </code>
        </pre>
        {filename && (
          <button type="button" class="button small" onClick={() => save(filename)}>
            <Icon name="download" />
            Download<span class="visually-hidden"> {filename}</span>
          </button>
        )}
        <button type="button" class="button small quiet" title="Copy" aria-label="Copy" onClick={copy}>
          <Icon name={copied ? "check" : "copy"} />
        </button>
      </div>
    </div>
  );
}
