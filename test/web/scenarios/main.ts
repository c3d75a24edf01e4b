// The entry point. It runs the scenarios that the Go test names.

import { closeBrowser, saveEvidence, startBrowser, takeFaults } from "./browser";
import { mainPaths } from "./console";
import { everyPage } from "./every-page";
import { failoverSpeed, lostNodeSpeed } from "./failover";
import { metrics, receive, type Setup, type Suite, send, setup } from "./harness";
import { binaryAlone, realHost } from "./installed";
import { large, largeSpeed } from "./large";
import { loading } from "./loading";
import { lostNode } from "./lost-node";
import { screenshots } from "./screenshots";
import { snapshots } from "./snapshots";

const suites: Record<string, Suite> = {
  console: mainPaths,
  snapshots,
  lostNode,
  everyPage,
  large,
  loading,
  realHost,
  binaryAlone,
  largeSpeed,
  lostNodeSpeed,
  failoverSpeed,
  screenshots,
};

async function run(name: string): Promise<void> {
  metrics.clear();
  const errors: string[] = [];
  try {
    await suites[setup.suite][name]();
  } catch (error) {
    errors.push((error as Error).stack ?? String(error));
  }
  errors.push(...takeFaults());
  if (errors.length > 0) await saveEvidence(name);
  send({ error: errors.join("\n"), metrics: Object.fromEntries(metrics) });
}

async function main(): Promise<void> {
  Object.assign(setup, await receive<Setup>());
  await startBrowser();
  try {
    send({ scenarios: Object.keys(suites[setup.suite]) });
    for (let next = await receive<{ run: string }>(); next; next = await receive()) await run(next.run);
  } finally {
    await closeBrowser();
  }
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
