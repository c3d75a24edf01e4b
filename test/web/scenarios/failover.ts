// The time until the pages show a lost node, and the effect of open consoles on the pause of a failover.

import { setTimeout as sleep } from "node:timers/promises";
import type { Locator, Page } from "playwright-core";
import type { Volume } from "../../../webui/app/api.gen";
import * as ui from "./browser";
import { adm, metrics, originOf, request, type Suite, until } from "./harness";
import { allInSync, attachNewHost } from "./sample";

/** pause cuts the power of the primary n3, and returns for how many ms the host's I/O has stalled. */
async function pause(): Promise<number> {
  if ((await adm<Volume>("volume show db")).primary !== "n3") await adm("volume handover db --to n3");
  await sleep(2000);
  await request({ kind: "longest-command" });
  await request({ kind: "kill", node: "n3" });
  await until("another node serves the volume", async () => (await adm<Volume>("volume show db")).primary !== "n3");
  await sleep(5000);
  const longest = await request<number>({ kind: "longest-command" });
  await request({ kind: "start", node: "n3" });
  await allInSync();
  return longest;
}

function median(values: number[]): number {
  return [...values].sort((a, b) => a - b)[values.length >> 1];
}

/** failoverSpeed has the benchmark. WEB_RUNS sets the number of failovers of each kind. */
export const failoverSpeed: Suite = {
  async consoles() {
    await adm("volume create db --size 64M --replicas 3 --node n3");
    await attachNewHost("db1", { db: 200 });
    const first = await ui.newUser("admin", "admin");
    await first.goto("about:blank");
    const pauses = { without: [] as number[], with: [] as number[] };
    for (let run = 0; run < Number(process.env.WEB_RUNS ?? 11); run++) {
      pauses.without.push(await pause());
      const tabs: Page[] = [];
      while (tabs.length < 20) {
        const tab = await first.context().newPage();
        await tab.goto(originOf("n1") + ["/", "/volumes", "/volumes/db", "/nodes"][tabs.length % 4]);
        await ui.loaded(tab);
        tabs.push(tab);
      }
      pauses.with.push(await pause());
      for (const tab of tabs) await tab.close();
    }
    const [without, withConsoles] = [median(pauses.without), median(pauses.with)];
    metrics.set("ms-without-consoles", without).set("ms-with-20-consoles", withConsoles);
    if (withConsoles > 1.1 * without) ui.fault(`the median pause grows from ${without} to ${withConsoles} ms`);
  },
};

/** lostNodeSpeed has the benchmark for the time from a power cut until the pages show it. */
export const lostNodeSpeed: Suite = {
  async pages() {
    await adm("volume create db --size 64M --replicas 3 --node n3");
    await attachNewHost("db1", { db: 20 });
    const [survivor, victim] = [await ui.newUser("admin", "admin"), await ui.newUser("guest", "viewer", "n3")];
    const link = ui.banner(victim).getByRole("link", { name: "Open this page on n1" });
    const problem = survivor
      .locator("li[data-code^='node.']")
      .filter({ hasText: /n3.*Cause.*Action/s, has: survivor.getByText("Last resort") })
      .first();
    const slowest = [0, 0];
    for (let run = 0; run < 3; run++) {
      await allInSync();
      await ui.listening(victim.context(), "n3");
      await victim.reload();
      await victim.getByText("Served by node n3").waitFor();
      await survivor.getByText("The cluster is healthy.").waitFor();
      // The pause differs so that the power cut meets different phases of the heartbeats.
      await sleep(6000 + 700 * run);
      const began = performance.now();
      // Locator.waitFor polls only twice a second.
      const appears = async (element: Locator, i: number) => {
        while (!(await element.isVisible()) && performance.now() - began < 30_000) await sleep(50);
        slowest[i] = Math.max(slowest[i], performance.now() - began);
      };
      await Promise.all([request({ kind: "kill", node: "n3" }), ...[link, problem].map(appears)]);
      await request({ kind: "start", node: "n3" });
    }
    ui.budget("ms-to-banner", slowest[0], 5000);
    ui.budget("ms-to-problem", slowest[1], 5000);
  },
};
