// Protects a volume and gets its data back, using only the console.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Page } from "playwright-core";
import type { Backup, List, Repository, Schedule, Volume } from "../../../webui/app/api.gen";
import * as ui from "./browser";
import { adm, type Suite, setup, shell } from "./harness";
import { check, checkDialog, choose, row, submit } from "./steps";

let page: Page;

/** snapshots is the suite for snapshots, clones, backups and encryption. */
export const snapshots: Suite = {
  async "a volume is cloned, rolled back, backed up and restored"() {
    const data = randomBytes(1 << 20);
    await writeFile(join(setup.artifacts, "db.raw"), data);
    await shell("clusteradm volume import db db.raw --replicas 2");
    page = await ui.newUser("admin", "admin");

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

  async "a schedule and a repository are edited"() {
    await ui.open(page, "/snapshots");
    await choose(row(page, "Schedules", "regular"), "Edit");
    await ui.field(page, "Covers").selectOption("volumes");
    await page.getByRole("dialog").getByRole("checkbox", { name: "db", exact: true }).check();
    await checkDialog(page, "edit-schedule");
    await submit(page, "Save", { "Newest snapshots to keep": "48", "Type regular to confirm": "regular" });
    await row(page, "Schedules", "Take snapshots of db, and keep 48 newest").waitFor();

    await ui.open(page, "/backups");
    await choose(row(page, "Repositories", "nas"), "Edit");
    await page.getByText("More options").click();
    await page.getByRole("dialog").getByRole("checkbox", { name: "n2" }).check();
    await submit(page, "Save");
    assert.deepEqual((await adm<Repository>("backup repository show nas")).nodes, ["n2"]);
  },

  async "several objects go after one confirmation, and the result names the one that stays"() {
    await shell(
      "clusteradm backup create nas secret --wait; clusteradm target create t; clusteradm lun create db --target t",
    );
    await ui.open(page, "/backups/nas");
    await row(page, "Backups", "incremental").waitFor();
    await ui.field(page, "Select all on this page").check();
    await ui.button(page, "Delete 2 backups").click();
    await submit(page, "Delete 2 backups", { "Type 2 backups to confirm": "2 backups" });
    assert.deepEqual((await adm<List<Backup>>("backup list nas")).items, []);

    await ui.open(page, "/volumes");
    for (const name of ["db", "restored"]) await ui.field(page, `Select volume ${name}`).check();
    await check(page, "selection");
    await ui.button(page, "Delete 2 volumes").click();
    const dialog = page.getByRole("dialog");
    assert.deepEqual(await dialog.getByRole("listitem").allInnerTexts(), ["db", "restored"]);
    await ui.field(dialog, "Type 2 volumes to confirm").fill("2 volumes");
    await checkDialog(page, "delete-volumes");
    await ui.button(dialog, "Delete 2 volumes").click();
    await dialog.getByText("1 of 2 volumes was deleted.").waitFor();
    assert.match(await dialog.getByRole("listitem").innerText(), /^db: .*LUN/);
    await checkDialog(page, "partial-result");
    await ui.button(dialog, "Done").click();
    await row(page, "Volumes", "restored").waitFor({ state: "detached" });
  },
};
