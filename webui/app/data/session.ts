// The user's session, and the reasons why the user cannot make a change.

import type { Role, WebSession } from "../api.gen";
import * as apiPath from "../paths.gen";
import { Store, useStore } from "../store";
import { changes, get, sendOnce } from "./client";
import { useSummary } from "./hooks";
import { isRefusal, outage, quorumLost } from "./stream";

/** session is the user's session. It is undefined until the node has responded. */
export const session = new Store<WebSession | undefined>(undefined);

/** useSession returns the user's session. */
export function useSession(): WebSession | undefined {
  return useStore(session);
}

/** refreshSession reads the session again. After a failure, the last session and its links stay. */
export function refreshSession(): Promise<void> {
  return get<WebSession>(apiPath.webSession).then(
    (value) => session.set(value),
    () => undefined,
  );
}

/** startSession keeps the session alive and reports the user's activity. */
export function startSession(): void {
  const poll = async () => {
    await refreshSession();
    // The consoles of the other nodes start shortly after this one, and an outage needs their links.
    const incomplete = !session.value || performance.now() < 60_000;
    setTimeout(poll, incomplete ? 5000 : 60_000);
  };
  void poll();
  changes.subscribe(refreshSession);
  outage.subscribe(() => outage.value || refreshSession());

  let touched = Date.now();
  const touch = () => {
    if (Date.now() - touched < 60_000 || session.value?.locked) return;
    touched = Date.now();
    sendOnce<WebSession>({ method: "POST", path: "/v1/web/touch", body: {} }).then(
      (value) => session.set(value),
      refreshSession,
    );
  };
  addEventListener("keydown", touch);
  addEventListener("pointerdown", touch);
}

const roles: Role[] = ["viewer", "operator", "admin"];

/** hasRole reports whether the session's role includes the given role. */
export function hasRole(user: WebSession | undefined, role: Role): boolean {
  return !!user && roles.indexOf(user.role) >= roles.indexOf(role);
}

/**
 * useBlocked returns a function that returns why a change that needs a role is impossible now, or
 * undefined. The result only explains a disabled button, because the server checks every request.
 */
export function useBlocked(): (role: Role) => string | undefined {
  const user = useSession();
  const down = useStore(outage);
  const stale = useSummary().data?.stale;
  const lost = useStore(quorumLost);
  return (role) => {
    if (down)
      return `Changes are disabled because node ${user?.node ?? location.hostname} ${isRefusal(down) ? "refuses to send updates" : "does not respond"}.`;
    if (stale) return `Changes are disabled ${lost ? "because the cluster has no quorum" : "until a leader responds"}.`;
    if (user && !hasRole(user, role)) return `This needs the role ${role}, and your role is ${user.role}.`;
    return undefined;
  };
}
