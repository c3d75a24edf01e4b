// The size of a cold load, and the parts of the code that are loaded on demand.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import * as ui from "./browser";
import type { Suite } from "./harness";
import { load, withProfile } from "./large";

/** downloads returns every file that the page has loaded, which is everything except the API's responses. */
function downloads(page: Page): Promise<{ url: string; bytes: number }[]> {
  return page.evaluate(async () => {
    // The browser loads the icon at a time of its own choice, and may not list it.
    const icon = (document.querySelector("link[rel=icon]") as HTMLLinkElement).href;
    const response = await fetch(icon, { method: "HEAD" });
    const length = response.headers.get("Content-Length") ?? (await (await fetch(icon)).blob()).size;
    return [...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")]
      .map((entry) => ({ url: entry.name, bytes: (entry as PerformanceResourceTiming).encodedBodySize }))
      .filter(({ url }) => url !== icon && !url.includes("/v1/"))
      .concat({ url: icon, bytes: Number(length) });
  });
}

function failure(page: Page, reason: string) {
  return page.locator(`[role=alert][data-code=not_loaded][data-reason=${reason}]`).first();
}

/** loading runs on the fake cluster, whose overview has charts. */
export const loading: Suite = {
  "a cold load has at most 6 requests and 100 KB": withProfile(async (page) => {
    await load(page, "/");
    await page.locator("canvas").first().waitFor();
    const files = await downloads(page);
    const bytes = files.reduce((sum, file) => sum + file.bytes, 0);
    const detail = `${bytes} bytes in ${JSON.stringify(files)}`;
    assert.ok(files.length <= 6 && bytes <= 100_000, detail);
    assert.ok(bytes > 10_000 && files.every((file) => file.bytes > 0), detail);
  }),

  "a page that is missing after an upgrade offers a reload": withProfile(async (page) => {
    await load(page, "/");
    await page.route("**/app-*.js", (route) => route.fulfill({ status: 404 }));
    await ui.open(page, "/volumes");
    await failure(page, "upgraded").waitFor();
    await ui.checkBothThemes(page, "a page that is missing");
    await page.unrouteAll();
    await ui.button(page, "Reload the page").click();
    await page.getByRole("rowheader", { name: "vol000" }).waitFor();
  }),

  "a page that a dead node cannot send leaves the overview working": withProfile(async (page) => {
    await load(page, "/");
    await page.route("**/app-*.js", (route) => route.abort("connectionrefused"));
    await ui.open(page, "/settings");
    await failure(page, "unreachable").waitFor();
    await ui.open(page, "/");
    await page.getByRole("heading", { name: "At a glance" }).waitFor();
  }),

  "without the chart library, the values are still available": withProfile(async (page) => {
    await page.route("**/app-charts-*.js", (route) => route.abort("connectionreset"));
    await load(page, "/");
    await failure(page, "interrupted").waitFor();
    await ui.button(page, "Show table of IOPS").click();
    await page.getByRole("columnheader", { name: "Write", exact: true }).waitFor();
  }),
};
