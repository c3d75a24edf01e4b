// Requests to the API. The package comment of webui describes the session, confirmations and errors.

import type { Request, Verify } from "../actions/action";
import type { Code, ErrorBody, Reason } from "../api.gen";
import { Store } from "../store";

/** APIError is a failed request. A network failure has the code "unreachable". */
export class APIError extends Error {
  readonly code: Code;
  /** next is the command or the step that the server suggests. */
  readonly next?: string;
  readonly next_action?: ErrorBody["error"]["next_action"];
  readonly reason?: Reason;

  constructor(body: ErrorBody["error"]) {
    super(body.message);
    this.code = body.code;
    this.next = body.next;
    this.next_action = body.next_action;
    this.reason = body.reason;
  }
}

/** toAPIError returns a caught value as an APIError. */
export function toAPIError(error: unknown): APIError {
  if (error instanceof APIError) return error;
  return new APIError({ code: "internal", message: error instanceof Error ? error.message : String(error) });
}

/** unreachable is the error of a read request to which the node did not respond. */
export const unreachable = new APIError({
  code: "unreachable",
  message: "the node that serves this page does not respond",
});

/** responseError returns the error in a failed response. It opens the login page if the session has ended. */
export async function responseError(response: Response): Promise<APIError> {
  const body: Partial<ErrorBody> | undefined = await response.json().catch(() => undefined);
  const error = new APIError(
    body?.error ?? { code: "internal", message: `the node responded with HTTP status ${response.status}` },
  );
  if (error.reason === "no_session") {
    location.assign(`/login?next=${encodeURIComponent(location.pathname + location.search)}`);
  }
  return error;
}

/** changes increases when polled data must be read again, for example after a request that changes something. */
export const changes = new Store(0);

/** passwordPrompt is set while a request waits for the password. Its argument reports success. */
export const passwordPrompt = new Store<((unlocked: boolean) => void) | undefined>(undefined);

function promptForPassword(): Promise<boolean> {
  const waiting = passwordPrompt.value;
  return new Promise((resolve) =>
    passwordPrompt.set((unlocked) => {
      passwordPrompt.set(undefined);
      waiting?.(unlocked);
      resolve(unlocked);
    }),
  );
}

/** sendOnce makes a request without prompting for the password. It rejects with an APIError. */
export async function sendOnce<T>({ method, path, body }: Request, confirm?: string): Promise<T> {
  const headers: Record<string, string> = { Accept: "application/json" };
  if (body !== undefined) headers["Content-Type"] = "application/json";
  if (confirm) headers["X-Blockhouse-Confirm"] = encodeURIComponent(confirm);
  const signal = method === "GET" ? AbortSignal.timeout(30_000) : undefined;
  try {
    const response = await fetch(path, { method, headers, signal, body: JSON.stringify(body) });
    if (!response.ok) throw await responseError(response);
    return await response.json();
  } catch (error) {
    if (error instanceof APIError) throw error;
    if (method === "GET") throw unreachable;
    throw new APIError({
      code: "unreachable",
      message: "the node did not respond, so the change may or may not have been made",
      next: "check the result before you repeat the change",
    });
  }
}

/**
 * send makes a request and returns the response's document. If the server requires the password,
 * send prompts for it and repeats the request. confirm is the name that the user has typed.
 * verify runs before each attempt.
 */
export async function send<T>(request: Request, confirm?: string, verify?: Verify): Promise<T> {
  const attempt = async () => {
    const message = await verify?.();
    if (message) throw new APIError({ code: "conflict", message, next: "close this dialog, and check the page" });
    return sendOnce<T>(request, request.confirm ?? confirm);
  };
  try {
    return await attempt();
  } catch (error) {
    if (toAPIError(error).reason !== "password_required" || !(await promptForPassword())) throw error;
    return await attempt();
  } finally {
    if (request.method !== "GET") changes.set(changes.value + 1);
  }
}

/** get reads a document. */
export function get<T>(path: string): Promise<T> {
  return sendOnce({ method: "GET", path });
}
