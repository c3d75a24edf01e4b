// The script of the login pages. The secret of a link follows the # of its URL, so that no proxy or
// log sees it, and only a script can pass it on.

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
/** @param {string} id */
const input = (id) => /** @type {HTMLInputElement} */ (element(id));

/**
 * post sends a request of the console, and returns its response or its error.
 * @param {string} name
 * @param {object} body
 */
async function post(name, body) {
  try {
    const response = await fetch(`/v1/web/${name}`, {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify(body),
    });
    return await response.json();
  } catch {
    return { error: { message: "the node does not respond", next: "open the link again" } };
  }
}

/** takeFragment returns the text after the # and removes it from the address bar. */
function takeFragment() {
  const text = location.hash.slice(1);
  history.replaceState(null, "", location.pathname);
  return text;
}

/** @param {{ message: string, next?: string }} error */
function showError({ message, next }) {
  element("error-message").textContent = `${message[0].toUpperCase()}${message.slice(1)}.`;
  element("error-advice").textContent = next ? `Next: ${next}` : "";
  element("error").hidden = false;
}

async function login() {
  if ("checkSession" in document.body.dataset && (await fetch("/v1/web/session")).ok) {
    location.replace(input("next").value);
  }
}

async function enter() {
  addEventListener("hashchange", () => location.reload());
  const token = input("token");
  token.value = location.hash.slice(1) || token.value;
  if (!token.value) return;
  element("token-field").hidden = true;
  const compare = () =>
    input("repeat").setCustomValidity(
      input("repeat").value === input("password").value ? "" : "The two passwords are not the same.",
    );
  element("form").addEventListener("input", compare);

  const link = await post("link", { token: takeFragment() || token.value });
  if (link.error) {
    showError(link.error);
    element("form").hidden = link.error.reason === "link_invalid";
    return;
  }
  element("name-hint").textContent += ` Your role is ${link.role}.`;
  element("code-field").hidden = !link.totp;
  if (link.user) {
    Object.assign(element("name"), { value: link.user, readOnly: true });
    element("name-hint").textContent = `Your role is ${link.role}.`;
    if (document.activeElement === element("name")) element("password").focus();
  }
}

async function continueSession() {
  const fragment = takeFragment();
  const colon = fragment.indexOf(":");
  let next = new URL("/", location.origin);
  try {
    const wanted = new URL(decodeURIComponent(fragment.slice(colon + 1)) || "/", location.origin);
    if (colon >= 0 && wanted.origin === location.origin) next = wanted;
  } catch {
    // The path is malformed, so the overview opens.
  }
  const session = await post("continue", { token: fragment.slice(0, Math.max(colon, 0)) });
  location.replace(session.error ? `/login?next=${encodeURIComponent(next.pathname + next.search)}` : next.href);
}

try {
  document.documentElement.dataset.theme = localStorage.getItem("blockhouse.theme") ?? "system";
} catch {
  // The browser blocks storage, so the system's colors apply.
}
/** @type {Record<string, () => Promise<void>>} */
const pages = { login, enter, continue: continueSession };
await pages[document.body.dataset.page ?? ""]();
