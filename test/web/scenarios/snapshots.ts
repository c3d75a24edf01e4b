// Protects a volume and gets its data back, using only the console.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Locator, Page } from "playwright-core";
import type { Schedule, Volume } from "../../../webui/app/api.gen";
import * as ui from "./browser";
import { adm, type Suite, setup, shell, until } from "./harness";

/** submit fills in the open dialog, presses its button, and waits for the success. */
async function submit(page: Page, button: string, texts: Record<string, string> = {}): Promise<void> {
  const dialog = page.getByRole("dialog");
  for (const [label, text] of Object.entries(texts)) await ui.field(dialog, label).fill(text);
  await ui.button(dialog, button).click();
  await until(
    `"${button}" has a result`,
    async () => (await dialog.locator("form").count()) === 0 || (await ui.errorOf(dialog).count()) > 0,
  );
  assert.deepEqual(await ui.errorOf(dialog).allTextContents(), []);
  if (await dialog.count()) await ui.button(dialog, "Done").click();
}

function row(page: Page, table: string, text: string | RegExp): Locator {
  return page.getByRole("table", { name: table, exact: true }).getByRole("row").filter({ hasText: text });
}

async function choose(within: Locator, entry: string): Promise<void> {
  await within.getByRole("button", { name: /^Actions for/ }).click();
  await within.page().locator(":popover-open").getByText(entry, { exact: true }).click();
}

async function check(page: Page, name: string): Promise<void> {
  await ui.checkNoError(page, name);
  await ui.checkAccessible(page, name);
  if (setup.output) await page.screenshot({ path: join(setup.output, `${name}.png`), fullPage: true });
}

/** snapshots is the suite for snapshots, clones, backups and encryption. */
export const snapshots: Suite = {
  async "a volume is cloned, rolled back, backed up and restored"() {
    const data = randomBytes(1 << 20);
    await writeFile(join(setup.artifacts, "db.raw"), data);
    await shell("clusteradm volume import db db.raw --replicas 2");
    const page = await ui.newUser("admin", "admin");

    await ui.open(page, "/volumes/db");
    await ui.button(page, "Take snapshot").click();
    await submit(page, "Take snapshot", { Name: "good" });
    const good = row(page, "Snapshots", /^good/);
    await choose(good, "Clone");
    await page.getByText("More options").click();
    await ui.field(page, "Encrypt at rest").check();
    await submit(page, "Clone", { Name: "secret" });
    await shell("clusteradm volume wait secret");

    await choose(good, "Roll back");
    await page.getByText("No host or service is using the volume.").waitFor();
    await check(page, "snapshot");
    await ui.button(page, "Roll back").click();
    await submit(page, "Roll back", { "Type db to confirm": "db" });
    await row(page, "Snapshots", "before-rollback").waitFor();
    await shell("clusteradm volume wait db");
    await check(page, "volume-snapshots");

    await ui.open(page, "/snapshots");
    await choose(good, "Remove");
    await submit(page, "Remove", { "Type good to confirm": "good" });
    await good.waitFor({ state: "detached" });
    await ui.unlock(page);
    await ui.button(page, "Schedule snapshots").click();
    await submit(page, "Schedule snapshots", { Name: "regular", When: "monthly" });
    assert.equal((await adm<Schedule>("schedule show regular")).snapshot?.keep, 24);

    const location = join(setup.artifacts, "repository");
    await mkdir(location);
    await ui.unlock(page);
    await ui.open(page, "/backups");
    await ui.button(page, "Add repository").click();
    await submit(page, "Add repository", {
      Name: "nas",
      Location: location,
      Passphrase: ui.password,
      "Repeat the passphrase": ui.password,
    });
    await row(page, "Repositories", "nas").getByRole("link").click();
    await ui.button(page, "Back up").click();
    await ui.field(page.getByRole("dialog"), "Volume").selectOption("secret");
    await submit(page, "Back up");
    await choose(row(page, "Backups", "secret"), "Restore");
    await submit(page, "Restore", { "Name of the new volume": "restored" });
    await row(page, "Jobs", "Restore into restored").getByText("done", { exact: true }).waitFor();
    await check(page, "repository");

    assert.equal((await adm<Volume>("volume show restored")).encrypted, true);
    await shell("clusteradm volume export restored restored.raw");
    assert.ok(data.equals(await readFile(join(setup.artifacts, "restored.raw"))), "the restored data differs");
  },
};
