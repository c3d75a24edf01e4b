// The browser, and the steps and checks that several scenarios share.

import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import axe from "axe-core";
import { type Browser, type BrowserContext, chromium, type Locator, type Page } from "playwright-core";
import type { ErrorBody, WebLink } from "../../../webui/app/api.gen";
import { adm, metrics, originOf, patience, setup, until } from "./harness";

let browser: Browser;

/** faults collects what is wrong without ending the scenario, so that one run reports all of it. */
const faults = new Set<string>();

/** fault makes the running scenario fail when it ends. */
export function fault(text: string): void {
  faults.add(text);
}

/** budget reports a measurement, and makes the benchmark fail if it exceeds its limit. */
export function budget(unit: string, value: number, limit: number): void {
  metrics.set(unit, value);
  if (value > limit) fault(`${value.toFixed(1)} ${unit} exceeds the budget of ${limit}`);
}

/** takeFaults returns the faults since its last call. */
export function takeFaults(): string[] {
  const found = [...faults];
  faults.clear();
  return found;
}

/** startBrowser starts Chromium so that it can reach only the nodes and the loopback network. */
export async function startBrowser(): Promise<void> {
  const nodes = setup.nodes.map((node) => `, EXCLUDE ${new URL(node.origin).hostname}`).join("");
  browser = await chromium.launch({
    executablePath: setup.chromium,
    timeout: 5 * patience,
    args: [
      "--disable-background-networking",
      "--disable-component-update",
      "--disable-sync",
      "--no-first-run",
      "--no-proxy-server",
      "--disable-gpu",
      `--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*${nodes}`,
    ],
  });
}

/** closeBrowser ends all processes of the browser. */
export function closeBrowser(): Promise<void> {
  return browser.close();
}

/** desktop is the size of the window, unless a scenario changes it. */
export const desktop = { width: 1440, height: 900 };
/** phone is the narrowest screen that the console supports. */
export const phone = { width: 360, height: 740 };

/**
 * newProfile returns a browser profile without cookies. Every scenario fails if a page in the profile
 * sends a request outside the cluster, throws an exception, or violates its content security policy.
 */
export async function newProfile(): Promise<BrowserContext> {
  const profile = await browser.newContext({ ignoreHTTPSErrors: true, viewport: desktop, locale: "en-US" });
  profile.setDefaultTimeout(patience);
  profile.on("request", (request) => {
    const { origin } = new URL(request.url());
    if (!setup.nodes.some((node) => node.origin === origin)) fault(`a page has requested ${request.url()}`);
  });
  profile.on("weberror", (error) => fault(`exception on ${error.page()?.url()}: ${error.error().stack}`));
  profile.on("console", (message) => {
    if (/Content Security Policy|Trusted(HTML|Script)/.test(message.text())) fault(message.text());
  });
  profile.on("dialog", (dialog) => {
    fault(`a script has opened the ${dialog.type()} "${dialog.message()}"`);
    void dialog.dismiss();
  });
  return profile;
}

/** unwatchedProfile returns a profile for pages that are not part of the console. */
export async function unwatchedProfile(): Promise<BrowserContext> {
  const profile = await browser.newContext({ ignoreHTTPSErrors: true });
  profile.setDefaultTimeout(patience);
  return profile;
}

/** saveEvidence saves the accessibility tree and a screenshot of each open page. */
export async function saveEvidence(scenario: string): Promise<void> {
  for (const [i, page] of browser
    .contexts()
    .flatMap((profile) => profile.pages())
    .slice(0, 4)
    .entries()) {
    const path = join(setup.artifacts, `${scenario.replace(/\W+/g, "-")}-${i}`);
    try {
      await writeFile(`${path}.txt`, `${page.url()}\n${await page.locator("body").ariaSnapshot({ timeout: 20_000 })}`);
      await page.screenshot({ path: `${path}.png`, timeout: 20_000 });
    } catch (error) {
      console.error(`cannot save ${path}: ${error}`);
    }
  }
}

/** password is the password of every user. */
export const password = "a long test password";

/** heading returns the title of the page. */
export function heading(page: Page, name?: string): Locator {
  return page.getByRole("heading", { level: 1, name, exact: true });
}

/** button returns the button with exactly this name. */
export function button(within: Page | Locator, name: string): Locator {
  return within.getByRole("button", { name, exact: true });
}

/** field returns the input with exactly this label. */
export function field(within: Page | Locator, label: string): Locator {
  return within.getByLabel(label, { exact: true });
}

/** banner returns the notice that the page is stale. */
export function banner(page: Page): Locator {
  return page.getByRole("region", { name: "Connection" }).getByRole("alert").filter({ hasText: "stale" });
}

/** acceptLink chooses a name and a password on the page of a one-time link, which opens the overview. */
export async function acceptLink(page: Page, name: string): Promise<void> {
  await page.getByText(/Your role is/).waitFor();
  await field(page, "User name").fill(name);
  await field(page, "New password").fill(password);
  await field(page, "Repeat the password").fill(password);
  await button(page, "Set password and log in").click();
  await heading(page, "Overview").waitFor();
}

/** listening waits until the console of a node accepts connections. */
export async function listening(profile: BrowserContext, node: string): Promise<void> {
  await until(`the console of ${node} is running`, async () =>
    (await profile.request.get(`${originOf(node)}/login`)).ok(),
  );
}

/** newUser creates a user, and returns a page on which that user is logged in to a node. */
export async function newUser(name: string, role: string, node = "n1"): Promise<Page> {
  const link = await adm<WebLink>(`web link --role ${role}`, node);
  const page = await (await newProfile()).newPage();
  await listening(page.context(), node);
  await page.goto(originOf(node) + link.path);
  await acceptLink(page, name);
  return page;
}

/** logIn submits the login form that the page shows. */
export async function logIn(page: Page, name: string, secret = password): Promise<void> {
  await field(page, "User name").fill(name);
  await field(page, "Password").fill(secret);
  await Promise.all([page.waitForEvent("load"), button(page, "Log in").click()]);
}

/** painted waits until the page has rendered the effects of earlier events. */
export function painted(page: Page): Promise<unknown> {
  return page.evaluate(() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done))));
}

/** loaded waits until the page shows its content. */
export async function loaded(page: Page): Promise<void> {
  await painted(page);
  await page.waitForFunction(
    // biome-ignore lint/performance/useDomNodeTextContent: a collapsed section loads only when it is opened
    () => document.querySelector("h1") && !document.querySelector("main")?.innerText.includes("Loading…"),
    undefined,
    { polling: 100 },
  );
}

/** open goes to a page of the console without reloading it, as the browser's back button does. */
export async function open(page: Page, path: string): Promise<void> {
  await page.evaluate((to) => {
    for (const dialog of document.querySelectorAll("dialog")) dialog.dispatchEvent(new Event("cancel"));
    history.pushState(null, "", to);
    dispatchEvent(new PopStateEvent("popstate"));
  }, path);
  await loaded(page);
}

function pathsOf(links: Locator): Promise<string[]> {
  return links.evaluateAll((all) => all.map((link) => (link as HTMLAnchorElement).pathname));
}

/** mainPages returns the paths of the pages in the navigation. */
export async function mainPages(page: Page): Promise<string[]> {
  const paths = await pathsOf(page.getByRole("navigation", { name: "Main" }).getByRole("listitem").getByRole("link"));
  if (paths.length < 11) throw new Error(`the navigation has only the pages ${paths.join(" ")}`);
  return paths;
}

/** allPages returns the main pages, their tabs, and the page of one object of each kind. */
export async function allPages(page: Page): Promise<string[]> {
  const paths = new Set(["/problems", "/hosts/new-disk"]);
  for (const path of await mainPages(page)) {
    await open(page, path);
    const tabs = await pathsOf(page.getByRole("navigation", { name: /^Sections of/ }).getByRole("link"));
    const links = await pathsOf(page.getByRole("main").getByRole("link"));
    const object = links.find((link) => link.startsWith(`${path}/`) && !tabs.includes(link) && !paths.has(link));
    for (const found of [path, ...tabs, object ?? path]) paths.add(found);
  }
  return [...paths].sort();
}

/** errorOf returns the notices that show an error of the API. */
export function errorOf(within: Page | Locator): Locator {
  return within.locator("[role=alert][data-code]");
}

/** checkNoError reports a fault if the page shows an error instead of its content. */
export async function checkNoError(page: Page, where: string): Promise<void> {
  // A busy node can miss a deadline. The page must then recover by itself.
  const passing = page.locator("[data-code=unreachable], [data-code=timeout]");
  await until(`${where} has recovered from a slow response`, async () => (await passing.count()) === 0);
  await loaded(page);
  for (const text of await errorOf(page).allTextContents()) fault(`${where} shows the error: ${text}`);
}

const wcag22AA = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"];

async function runAxe(page: Page, where: string, scope: string, options: axe.RunOptions): Promise<void> {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const found = await page.evaluate(
    async ([include, rules]) => {
      const engine = (window as unknown as { axe: typeof axe }).axe;
      const { violations } = await engine.run(include, { ...rules, resultTypes: ["violations"], preload: false });
      return violations.map((v) => `${v.id} (${v.nodes.length}): ${v.nodes[0].html} ${v.nodes[0].failureSummary}`);
    },
    [scope, options] as const,
  );
  for (const text of found) fault(`axe on ${where}: ${text}`);
}

/** checkAccessible reports a fault for each violation of WCAG 2.2 AA within the selector scope. */
export function checkAccessible(page: Page, where: string, scope = "html"): Promise<void> {
  return runAxe(page, where, scope, { runOnly: wcag22AA });
}

/** checkForcedColors is checkAccessible for a page that is shown with forced colors. */
export function checkForcedColors(page: Page, where: string): Promise<void> {
  return runAxe(page, `${where} (forced colors)`, "html", { runOnly: wcag22AA });
}

/** checkBothThemes is checkAccessible, and also checks the rules for colors in the dark theme. */
export async function checkBothThemes(page: Page, where: string, scope = "html"): Promise<void> {
  await checkAccessible(page, where, scope);
  await page.emulateMedia({ colorScheme: "dark" });
  await painted(page);
  await runAxe(page, `${where} (dark)`, scope, { runOnly: ["color-contrast", "link-in-text-block"] });
  await page.emulateMedia({ colorScheme: "light" });
}

/** checkFits reports a fault if the page scrolls sideways. */
export async function checkFits(page: Page, where: string): Promise<void> {
  const excess = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
  if (excess > 0) fault(`${where} is ${excess} px wider than a window of ${page.viewportSize()?.width} px`);
}

/** hasFocus reports whether the element has the keyboard's focus. */
export function hasFocus(element: Locator): Promise<boolean> {
  return element.evaluate((e) => e === document.activeElement);
}

/** tabTo presses Tab until the element has the focus. */
export async function tabTo(element: Locator): Promise<void> {
  let handle = await element.elementHandle();
  for (let presses = 0; ; presses++) {
    const state = await handle?.evaluate((e) => (e.isConnected ? e === document.activeElement : "replaced"));
    if (state === true) return;
    if (state === "replaced") handle = await element.elementHandle();
    if (presses === 80) throw new Error(`the keyboard cannot reach ${element}`);
    await element.page().keyboard.press("Tab");
  }
}

/** typeInto replaces the text of an input, using only the keyboard. */
export async function typeInto(input: Locator, text: string): Promise<void> {
  await tabTo(input);
  await input.page().keyboard.press("Control+A");
  await input.page().keyboard.insertText(text);
}

/**
 * enter presses Enter while the page accepts changes. A page disables changes when a busy node is silent
 * for a few seconds, so enter repeats the key if it has arrived at such a time.
 */
export async function enter(page: Page): Promise<void> {
  for (let ignored = true; ignored;) {
    await page.locator("main:not(.stale)").waitFor();
    const seen = await page.evaluateHandle(() => {
      const state = { stale: false };
      const note = () => Object.assign(state, { stale: !!document.querySelector("main.stale") });
      addEventListener("keydown", note, { once: true, capture: true });
      return state;
    });
    await page.keyboard.press("Enter");
    ignored = (await seen.jsonValue()).stale;
  }
}

/** press activates a button, using only the keyboard. */
export async function press(target: Locator): Promise<void> {
  await tabTo(target);
  await enter(target.page());
}

/** Call is a request that a script in the page sends. */
export interface Call {
  method: string;
  path: string;
  body?: object;
  confirm?: string;
}

/** Reply is the response to a Call. */
export type Reply = { status: number } & Partial<ErrorBody["error"]>;

/** fetchAll sends requests with the page's session, and so bypasses the checks of the forms. */
export function fetchAll(page: Page, calls: Call[]): Promise<Reply[]> {
  return page.evaluate(async (all) => {
    const replies = [];
    for (const { method, path, body, confirm } of all) {
      const response = await fetch(path, {
        method,
        headers: { "Content-Type": "application/json", ...(confirm && { "X-Blockhouse-Confirm": confirm }) },
        body: body && JSON.stringify(body),
      });
      replies.push({ status: response.status, ...(response.ok ? {} : (await response.json()).error) });
    }
    return replies;
  }, calls);
}

/** unlock gives the password again, which dangerous changes require if it was last given long ago. */
export async function unlock(page: Page): Promise<void> {
  const [reply] = await fetchAll(page, [{ method: "POST", path: "/v1/web/unlock", body: { password } }]);
  if (reply.status !== 200) throw new Error(`cannot unlock the session: ${JSON.stringify(reply)}`);
}
