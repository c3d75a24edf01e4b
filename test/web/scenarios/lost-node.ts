// Loses a node together with the only replica of a volume, and recovers both in the console. The shell only
// writes and compares the volume's data, and joins the new machine.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Locator, Page } from "playwright-core";
import * as ui from "./browser";
import { request, type Suite, setup, shell } from "./harness";
import { check, checkDialog, row, submit } from "./steps";

const data = randomBytes(1 << 20);
let page: Page;

/** problem returns the row of the Problems page that contains a text. */
const problem = (text: string | RegExp) => row(page, "Problems", text).first();

/** lastResort checks that a remedy is neither visible nor highlighted at first, and then presses it. */
async function lastResort(within: Locator, label: string): Promise<void> {
  const summary = within.getByText("Last resort", { exact: true });
  await summary.waitFor();
  assert.equal(await ui.button(within, label).isVisible(), false);
  await summary.click();
  assert.doesNotMatch((await ui.button(within, label).getAttribute("class")) ?? "", /primary/);
  await ui.button(within, label).click();
}

/** lostNode is the suite of the soak tier. */
export const lostNode: Suite = {
  async "a new volume gets the cluster's default number of replicas"() {
    page = await ui.newUser("admin", "admin");
    await ui.open(page, "/settings/defaults");
    await ui.button(page, "Set default").click();
    await ui.field(page, "Replicas").selectOption("3");
    await submit(page, "Set default");
    await ui.open(page, "/volumes");
    await ui.field(page, "Name").fill("db");
    await ui.field(page, "Size").fill("16M");
    await ui.button(page, "Create volume").click();
    await row(page, "Volumes", /^db.*n1.*n2.*n3/).waitFor();
  },

  async "the page of a volume backs it up, and gives its last backup"() {
    await writeFile(join(setup.artifacts, "logs.raw"), data);
    await shell("clusteradm volume import logs logs.raw --replicas 1 --node n3");
    const location = join(setup.artifacts, "repository");
    await mkdir(location);
    await ui.open(page, "/backups");
    await ui.button(page, "Add repository").click();
    await submit(page, "Add repository", { Name: "nas", Location: location });
    await ui.button(page, "Schedule volume backups").click();
    await ui.field(page.getByRole("dialog"), "Repository").selectOption("nas");
    await submit(page, "Schedule volume backups", { Name: "monthly", When: "monthly" });
    await row(page, "Schedules", "Back up all volumes to nas").waitFor();
    await check(page, "backups");

    await ui.open(page, "/volumes/logs");
    await page.locator("li[data-code='volume.single-replica'] .primary", { hasText: "Add a replica" }).waitFor();
    await ui.button(page, "Back up").click();
    await ui.field(page.getByRole("dialog"), "Repository").selectOption("nas");
    await submit(page, "Back up");
    await page.getByRole("definition").getByRole("link", { name: "nas" }).waitFor();
    await check(page, "volume");
  },

  async "the overview highlights nothing for a node that has just failed"() {
    await request({ kind: "kill", node: "n3" });
    await ui.open(page, "/");
    const lost = page.locator("li[data-code='node.lost']");
    await lost.getByText("Last resort", { exact: true }).waitFor();
    assert.match(await lost.innerText(), /Action\s+Power the node on/);
    assert.equal(await lost.locator(".primary, .command").count(), 0);
    await check(page, "lost-node");

    // The cluster has no target and no fence device, so the fence waits for an operator.
    await lastResort(lost, "Confirm the reset");
    await submit(page, "Confirm reset", {
      "What did you do?": "It burned",
      "Type absolutely to confirm": "absolutely",
    });
    await ui.open(page, "/problems");
    await problem("n3 is fenced and has not rejoined").waitFor();
  },

  async "the volume is restored from its backup"() {
    await lastResort(problem("volume logs has a backup"), "Restore in place");
    const confirmation = page.getByRole("dialog").getByText(/^Type .* to confirm$/);
    const label = await confirmation.innerText();
    await checkDialog(page, "restore-in-place");
    await submit(page, "Restore in place", { [label]: label.split(" ")[1] });
    await ui.open(page, "/backups");
    await row(page, "Jobs", "Restore into").getByText("done", { exact: true }).waitFor();
    await shell("clusteradm volume export logs restored.raw");
    assert.ok(data.equals(await readFile(join(setup.artifacts, "restored.raw"))), "the restored data differs");
  },

  async "the node is replaced"() {
    await ui.open(page, "/problems");
    await lastResort(problem("n3 is fenced and has not rejoined"), "Replace the node");
    const dialog = page.getByRole("dialog").last();
    await ui.field(dialog, "Type n3 to confirm").fill("n3");
    await ui.button(dialog, "Replace").click();

    // The previous contents of the restored volume exist only on n3, so the server asks before it gives them up.
    await ui.errorOf(dialog).waitFor();
    await checkDialog(page, "give-up");
    await lastResort(dialog, "Replace the node");
    await dialog
      .getByText(/--give-up logs/)
      .and(page.locator("form > div > .command code"))
      .waitFor();
    await ui.field(dialog, "Type n3 to confirm").fill("n3");
    await ui.button(dialog, "Replace").click();
    await dialog.getByText("The new machine can join now.").waitFor();
    await checkDialog(page, "join");
    const [lines, token] = await dialog.getByRole("code").allInnerTexts();
    await request({ kind: "join", node: "n3", lines, token });
    await ui.button(dialog, "Done").click();
    assert.equal(await page.getByRole("dialog").count(), 0);

    await ui.open(page, "/volumes/db");
    await page.getByText("3 of 3 voters online").waitFor();
    await row(page, "Replicas", /^n3.*(in sync|primary)/).waitFor();
    await ui.open(page, "/");
    await check(page, "replaced");
  },
};
