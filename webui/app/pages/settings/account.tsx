// The user's own password and second factor.

import { useState } from "preact/hooks";
import * as act from "../../actions";
import { ActionButton, ActionForm } from "../../components/action";
import { Command } from "../../components/command";
import { Dialog } from "../../components/dialog";
import { Card, Facts } from "../../components/layout";
import { Badge, Time } from "../../components/status";
import { toast } from "../../components/toast";
import { send, toAPIError } from "../../data/client";
import { useBlocked, useSession } from "../../data/session";
import { sentence } from "../../format";

/** Enrollment is the response of POST /v1/web/totp/begin. */
interface Enrollment {
  secret: string;
  qr_size: number;
  qr_path: string;
}

function EnrollButton() {
  const [enrollment, setEnrollment] = useState<Enrollment>();
  const blocked = useBlocked()("viewer");
  const close = () => setEnrollment(undefined);
  const begin = () =>
    send<Enrollment>({ method: "POST", path: "/v1/web/totp/begin", body: {} }).then(setEnrollment, (error) =>
      toast(sentence(toAPIError(error).message), "bad"),
    );
  const done = (outcome: act.Outcome) => {
    close();
    toast(outcome.message);
  };
  return (
    <>
      <button
        type="button"
        class="button primary"
        aria-disabled={!!blocked}
        title={blocked}
        onClick={() => (blocked ? toast(blocked, "info") : begin())}
      >
        Set up second factor
      </button>
      {enrollment && (
        <Dialog title="Set up the second factor" onClose={close}>
          <div class="stack">
            <p>Scan this code with an authenticator app.</p>
            <svg
              class="qr"
              viewBox={`0 0 ${enrollment.qr_size} ${enrollment.qr_size}`}
              role="img"
              aria-label="QR code of the secret"
            >
              <path d={enrollment.qr_path} />
            </svg>
            <Command label="Or enter this secret" text={enrollment.secret} />
            <ActionForm action={act.enableSecondFactor(enrollment.secret)} onDone={done} onCancel={close} />
          </div>
        </Dialog>
      )}
    </>
  );
}

/** Account shows the user's account. */
export function Account() {
  const user = useSession();
  if (!user) return <p class="loading">Loading…</p>;
  return (
    <div class="grid">
      <Card title="Account">
        <Facts
          items={[
            ["User name", user.user],
            ["Role", user.role],
            ["Session expires", <Time key="" value={user.expires} />],
          ]}
        />
        <div>
          <ActionButton action={act.changePassword()} />
        </div>
      </Card>
      <Card title="Second factor" actions={<Badge state={user.totp ? "on" : "off"} tone={user.totp ? "ok" : "off"} />}>
        <p>
          With a second factor, a login also needs a one-time code (TOTP) from an authenticator app. If you lose the
          app, an admin can reset your second factor.
        </p>
        <div>{user.totp ? <ActionButton action={act.disableSecondFactor()} /> : <EnrollButton />}</div>
      </Card>
    </div>
  );
}
