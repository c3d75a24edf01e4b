// The prompt for the password, which a locked session and some dangerous requests need.

import { useState } from "preact/hooks";
import type { WebSession } from "../api.gen";
import { Dialog } from "../components/dialog";
import { FieldInput } from "../components/field";
import { passwordPrompt, sendOnce, toAPIError } from "../data/client";
import { session, useSession } from "../data/session";
import { sentence } from "../format";
import { useStore } from "../store";

function PasswordDialog({ finish }: { finish(unlocked: boolean): void }) {
  const user = useSession();
  const [password, setPassword] = useState("");
  const [error, setError] = useState<string>();
  const [busy, setBusy] = useState(false);
  const submit = async (event: Event) => {
    event.preventDefault();
    if (busy) return;
    if (!password) return setError("Enter your password.");
    setBusy(true);
    try {
      session.set(await sendOnce<WebSession>({ method: "POST", path: "/v1/web/unlock", body: { password } }));
      finish(true);
    } catch (caught) {
      setError(sentence(toAPIError(caught).message));
      setBusy(false);
    }
  };
  return (
    <Dialog title="Enter your password" onClose={() => finish(false)}>
      <form class="stack" noValidate onSubmit={submit}>
        <p class="muted">
          {user?.locked ? "Your session can only read until you enter" : "This change needs"} the password of{" "}
          {user?.user ?? "your user"}.
        </p>
        <div aria-live="polite">
          <FieldInput
            field={{ name: "password", label: "Password", kind: "password", required: true }}
            autocomplete="current-password"
            value={password}
            error={error}
            onChange={setPassword}
          />
        </div>
        <div class="form-buttons">
          <button type="button" class="button" onClick={() => finish(false)}>
            Cancel
          </button>
          <button type="submit" class="button primary" aria-disabled={busy}>
            Continue
          </button>
        </div>
      </form>
    </Dialog>
  );
}

/** PasswordPrompt shows the prompt while a request waits for the password. */
export function PasswordPrompt() {
  const finish = useStore(passwordPrompt);
  return finish ? <PasswordDialog finish={finish} /> : null;
}
