// Screenshots of every page, for the README and for reviewing the design.

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { Page } from "playwright-core";
import * as ui from "./browser";
import { originOf, type Suite, setup } from "./harness";
import { createSample, degrade } from "./sample";

const looks = {
  light: { colorScheme: "light", size: ui.desktop },
  dark: { colorScheme: "dark", size: ui.desktop },
  phone: { colorScheme: "light", size: ui.phone },
} as const;

let page: Page;

/** photograph saves every page in each look, as STATE/PAGE-LOOK.png. */
async function photograph(state: string): Promise<void> {
  for (const path of await ui.allPages(page)) {
    await ui.open(page, path);
    const name = decodeURIComponent(path.slice(1)).replace(/\W+/g, "-") || "overview";
    for (const [look, { colorScheme, size }] of Object.entries(looks)) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize(size);
      await ui.painted(page);
      await page.screenshot({ path: join(setup.output, state, `${name}-${look}.png`), fullPage: true });
    }
    await page.setViewportSize(ui.desktop);
  }
}

/** screenshots is the suite of `make screenshots`. */
export const screenshots: Suite = {
  async empty() {
    page = await ui.newUser("admin", "admin");
    await photograph("empty");
  },

  async readme() {
    page ??= await ui.newUser("admin", "admin");
    await createSample();
    // The charts show at least five minutes, so the hosts must run for that long to fill them.
    await sleep(5 * 60_000);
    await page.goto(originOf("n1"));
    await page.getByText("The cluster is healthy.").waitFor();
    await page
      .getByRole("img", { name: /^Chart:.*\d/ })
      .first()
      .waitFor();
    await page.setViewportSize({ ...ui.desktop, height: 1220 });
    await page.getByRole("list", { name: "Hosts" }).getByText("mx1").waitFor();
    await ui.loaded(page);
    await page.mouse.move(0, 0);
    await page.screenshot({ path: join(setup.output, "readme.png") });
    await page.setViewportSize(ui.desktop);
  },

  async healthy() {
    await photograph("healthy");
  },

  async degraded() {
    await degrade();
    await photograph("degraded");
  },
};
