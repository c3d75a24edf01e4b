// Screenshots of every page, for the README and for reviewing the design.

import { join } from "node:path";
import type { Page, Route } from "playwright-core";
import type { History } from "../../../webui/app/api.gen";
import * as ui from "./browser";
import { adm, originOf, type Suite, setup, until } from "./harness";
import { createSample, degrade } from "./sample";

const looks = {
  light: { colorScheme: "light", size: ui.desktop },
  dark: { colorScheme: "dark", size: ui.desktop },
  phone: { colorScheme: "light", size: ui.phone },
} as const;

let page: Page;

/** withEarlierSteps replaces all but the last two steps with values near the last one, to fill the charts. */
async function withEarlierSteps(route: Route): Promise<void> {
  const response = await route.fetch();
  if (!response.ok()) return route.fulfill({ response });
  const history: History = await response.json();
  for (const [seed, [name, values]] of Object.entries(history.series).entries()) {
    const steps = (values ?? []) as (number | null)[];
    const last = steps.findLastIndex((value) => value !== null);
    const typical = steps[last] ?? 0;
    for (let i = 0; i < last - 1; i++) {
      const wave = 0.2 * Math.sin(i / 41 + (seed % 2)) + 0.08 * Math.sin(i / 7 + seed) + 0.05 * Math.sin(i * i + seed);
      if (name !== "time") steps[i] = typical * (/^(used|size|provisioned)$/.test(name) ? 1 : 1 + wave);
    }
  }
  await route.fulfill({ json: history });
}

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
    await until("the history has three steps with all hosts", async () => {
      const steps = (await adm<History>("history --volume mail")).series.write_iops;
      return (steps?.filter(Boolean).length ?? 0) >= 3;
    });
    await page.route(/\/v1\/history\b/, withEarlierSteps);
    await page.goto(originOf("n1"));
    await page.getByText("The cluster is healthy.").waitFor();
    await page
      .getByRole("img", { name: /^Chart:.*\d/ })
      .first()
      .waitFor();
    await page.setViewportSize({ ...ui.desktop, height: 1220 });
    await page.getByRole("list", { name: "Hosts" }).getByText("mx1").waitFor();
    await ui.loaded(page);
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
