// The budgets for a cluster with 500 volumes, 5,000 LUNs and 5,000 sessions.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { BrowserContext, Locator, Page } from "playwright-core";
import type { Summary } from "../../../webui/app/api.gen";
import * as ui from "./browser";
import { originOf, type Suite, until } from "./harness";

const listPages = ["/", "/volumes", "/targets", "/targets/luns", "/hosts", "/hosts/sessions", "/nodes"];

/** withProfile runs a scenario in a profile with a session. The fake control process accepts any cookie. */
export function withProfile(scenario: (page: Page, profile: BrowserContext) => Promise<void>): () => Promise<void> {
  return async () => {
    const profile = await ui.newProfile();
    await profile.addCookies([{ name: "__Host-blockhouse", value: "any", url: originOf("n1") }]);
    await scenario(await profile.newPage(), profile);
    await profile.close();
  };
}

/** load opens a page with a full page load. */
export async function load(page: Page, path: string): Promise<void> {
  await page.goto(originOf("n1") + path);
  await ui.loaded(page);
}

/** showSummary reloads the page with a stream that has only the summary, with some fields changed. */
async function showSummary(page: Page, changed: Partial<Summary>): Promise<void> {
  const summary = await page.evaluate(async () => (await fetch("/v1/summary")).json());
  const event = { type: "reload", topic: "/v1/summary", stale: changed.stale, document: { ...summary, ...changed } };
  await page.route(/\/v1\/watch/, (route) => route.fulfill({ body: `data: ${JSON.stringify(event)}\n\n` }));
  await page.reload();
}

/** isUncovered reports whether the center of an element is on the screen, with nothing in front of it. */
function isUncovered(element: Locator): Promise<boolean> {
  return element.evaluate((e) => {
    const { x, y, width, height } = e.getBoundingClientRect();
    return e.contains(document.elementFromPoint(x + width / 2, y + height / 2));
  });
}

/** large has the budgets that do not depend on the machine's speed, and the checks that need no real cluster. */
export const large: Suite = {
  "no page has more than 2000 elements": withProfile(async (page) => {
    await load(page, "/");
    for (const path of listPages) {
      await ui.open(page, path);
      await ui.checkNoError(page, path);
      const elements = await page.evaluate(() => document.querySelectorAll("*").length);
      if (elements > 2000) ui.fault(`${path} has ${elements} elements`);
    }
  }),

  "the Shares page shows the clients and settings of a share": withProfile(async (page) => {
    await load(page, "/shares");
    await ui.checkAccessible(page, "the list of shares");
    await page.getByRole("link", { name: "office" }).click();
    await page.getByRole("row", { name: "192.0.2.7 SMB alice" }).waitFor();
    await ui.checkAccessible(page, "a share");
    await ui.press(ui.button(page, "Edit"));
    assert.equal(await page.getByLabel("NFS networks").inputValue(), "192.0.2.0/24:rw");
  }),

  "the pager, the filter and the search reach every object": withProfile(async (page) => {
    await load(page, "/targets/luns");
    await page.getByText("1–50 of 5,000").waitFor();
    await ui.button(page, "Next").click();
    await page.getByText("51–100 of 5,000").waitFor();
    await page.getByRole("searchbox", { name: "Filter LUNs" }).fill("t499 vol499");
    await page.getByRole("row", { name: /^vol499 10 .*t499/ }).waitFor();
    assert.equal(await page.getByRole("rowheader").count(), 1);

    await page.getByRole("button", { name: "Search" }).click();
    await page.getByRole("combobox", { name: "Search" }).fill("vol49");
    await page.getByRole("option", { name: /vol490/ }).waitFor();
  }),

  "a phone shows the cost of a failure, and the buttons and errors of a long form": withProfile(async (page) => {
    await page.setViewportSize(ui.phone);
    await load(page, "/nodes");
    await page.getByRole("row", { name: /^n1 .*If it fails/ }).waitFor();
    await ui.checkFits(page, "the nodes");

    const error = { code: "exists", message: "the volume exists" };
    await page.route("**/v1/volumes", (route) => route.fulfill({ status: 409, json: { error } }));
    await ui.open(page, "/services");
    await ui.press(ui.button(page, "Create database").first());
    const dialog = page.getByRole("dialog");
    const submit = ui.button(dialog, "Create database");
    assert.ok(await isUncovered(submit), "the button is off the screen");
    const values = { Name: "db", Size: "1G", "Floating IP address": "192.0.2.5/24" };
    for (const [label, text] of Object.entries(values)) await ui.field(dialog, label).fill(text);
    await ui.enter(page);
    assert.ok(await isUncovered(ui.errorOf(dialog)), "the error is off the screen");
  }),

  "the last rates are not shown as current without quorum": withProfile(async (page) => {
    const iops = page.locator(".stat").filter({ hasText: "IOPS" });
    await load(page, "/");
    await iops.filter({ hasText: /\d/ }).waitFor();
    await showSummary(page, { stale: true });
    await page.getByRole("heading", { name: "Failovers and handovers" }).waitFor();
    assert.doesNotMatch(await iops.innerText(), /\d/);
  }),

  "a stale summary is never shown as healthy": withProfile(async (page) => {
    await load(page, "/");
    await showSummary(page, { stale: true });
    await ui
      .banner(page)
      .filter({ hasText: /waiting for a leader|no quorum/ })
      .waitFor();
    const healthy = page.getByText(/^(healthy|The cluster is healthy\.)$/);
    assert.equal(await healthy.count(), 0);
    await ui.banner(page).filter({ hasText: "no quorum" }).waitFor();
    assert.equal(await healthy.count(), 0);
    await ui.checkAccessible(page, "a page without quorum");
  }),

  "the overview and the navigation count the services that start or stop": withProfile(async (page) => {
    await load(page, "/");
    await showSummary(page, { services: { total: 7, by_state: { started: 4, starting: 1, stopping: 2 } } });
    await page.getByText("1 service is starting, and 2 services are stopping.").waitFor();
    await page.getByRole("link", { name: "Services", exact: true }).filter({ hasText: "3" }).waitFor();
    await ui.checkAccessible(page, "the overview with busy services");
  }),

  "the overview shows the free space after replication, and no gossip": withProfile(async (page) => {
    const capacity = { replicas: 3, nodes: 3, free: 66 * 2 ** 30 };
    const time = new Date().toISOString();
    const hints = ["n1", "n2", "n3", "n4", "n5"].map((n) => ({ time, kind: "hint", text: `gossip: ${n} joined` }));
    const events = [{ time, kind: "leader", text: "n2 is the leader" }, ...hints];
    await page.route(/\/v1\/capacity$/, (route) => route.fulfill({ json: capacity }));
    await page.route(/\/v1\/event-history/, (route) => route.fulfill({ json: { events } }));
    await load(page, "/");
    await page.getByText("66 GiB").waitFor();
    await page.getByText("with 3 replicas").waitFor();
    await page.getByText("n2 is the leader").waitFor();
    assert.equal(await page.getByText("gossip").count(), 0);
  }),

  "a reload asks before it drops a token that was not saved": withProfile(async (page) => {
    await page.route(/\/v1\/(volumes|hosts)$/, (route) => route.fulfill({ json: {} }));
    await load(page, "/hosts/new-disk");
    await page.getByText("Served by node n1").waitFor(); // the role of the session selects the type of host
    await ui.field(page, "Host").fill("web1");
    await ui.field(page, "Size").fill("1G");
    await ui.enter(page);
    const asks = () => page.evaluate(() => !dispatchEvent(new Event("beforeunload", { cancelable: true })));
    await ui.button(page, "Download web1.token").waitFor();
    assert.ok(await asks());
    await ui.button(page, "Download web1.token").click();
    await until("the page may be left", async () => !(await asks()));
  }),
};

/** elapsed returns how many ms the steps take. */
async function elapsed(steps: () => Promise<unknown>): Promise<number> {
  const began = performance.now();
  await steps();
  return performance.now() - began;
}

/**
 * appears waits for an element. Playwright's own ways to wait first run a large script in the page,
 * which a slowed processor would add to the measurement.
 */
function appears(page: Page, selector: string): Promise<void> {
  return page.evaluate(async (wanted) => {
    while (!document.querySelector(wanted)) {
      if (performance.now() > 60_000) throw new Error(`the page has no ${wanted}`);
      await new Promise((done) => setTimeout(done, 10));
    }
  }, selector);
}

/** largeSpeed has the benchmarks. WEB_MINUTES sets how long the traffic and the heap are watched. */
export const largeSpeed: Suite = {
  search: withProfile(async (page, profile) => {
    // The budget applies to an idle machine, and Chromium is busy for a while after its own start.
    await sleep(4000);
    await (await profile.newCDPSession(page)).send("Emulation.setCPUThrottlingRate", { rate: 4 });
    const took = await elapsed(async () => {
      await page.goto(originOf("n1"), { waitUntil: "commit" });
      await appears(page, "[aria-keyshortcuts='/']");
      await page.keyboard.press("/");
      await page.keyboard.press("v");
      assert.equal(await page.evaluate(() => (document.activeElement as HTMLInputElement).value), "v");
    });
    ui.budget("ms-to-first-key", took, 1000);
  }),

  luns: withProfile(async (page) => {
    await load(page, "/targets");
    ui.budget("ms/list", await elapsed(() => ui.open(page, "/targets/luns")), 1000);
    await page.getByRole("searchbox", { name: "Filter LUNs" }).focus();
    const keys: number[] = [];
    for (const key of "vol499") keys.push(await elapsed(() => page.keyboard.press(key).then(() => ui.painted(page))));
    ui.budget("ms/key", keys.sort((a, b) => a - b)[keys.length / 2], 100);
    await page.waitForFunction(() => document.querySelectorAll("tbody tr").length === 10);
  }),

  busy: withProfile(async (page, profile) => {
    const seconds = 60 * Number(process.env.WEB_MINUTES ?? 10);
    const devtools = await profile.newCDPSession(page);
    const heap = async () => {
      await devtools.send("HeapProfiler.collectGarbage");
      return (await devtools.send("Runtime.getHeapUsage")).usedSize;
    };
    // A stream reports its compressed size late, so this counts the bytes after decompression.
    let bytes = 0;
    devtools.on("Network.dataReceived", (chunk) => {
      bytes += chunk.dataLength;
    });
    await devtools.send("Network.enable", { maxTotalBufferSize: 0, maxResourceBufferSize: 0 });
    for (const [name, path] of Object.entries({ overview: "/", volumes: "/volumes" })) {
      await load(page, path);
      await sleep(seconds * 100);
      const [heapBefore, bytesBefore] = [await heap(), bytes];
      await sleep(seconds * 1000);
      ui.budget(`${name}-KB/s`, (bytes - bytesBefore) / 1000 / seconds, 20);
      ui.budget(`${name}-heap-growth-KB`, ((await heap()) - heapBefore) / 1000, 1000);
    }
  }),

  tabs: withProfile(async (first, profile) => {
    const tabs = [first];
    while (tabs.length < 20) tabs.push(await profile.newPage());
    for (const tab of tabs) await load(tab, "/volumes");
    await sleep(10_000);
    const stale = await Promise.all(tabs.map((tab) => ui.banner(tab).isVisible()));
    ui.budget("stale-tabs", stale.filter(Boolean).length, 0);
  }),
};
