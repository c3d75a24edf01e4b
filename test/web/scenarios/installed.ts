// The scenarios whose Go tests prepare something special: a real host, or binaries from `make`.

import assert from "node:assert/strict";
import { join } from "node:path";
import * as ui from "./browser";
import { adm, request, type Suite, setup } from "./harness";

/** realHost pastes what the wizard prints into the shell of a guest. */
export const realHost: Suite = {
  async "the lines of the wizard end in a mount, and the page turns green"() {
    const page = await ui.newUser("admin", "admin");
    await ui.open(page, "/hosts/new-disk");
    await ui.field(page, "Host").fill("web1");
    await ui.field(page, "Size").fill("64M");
    await page.getByText("More options").click();
    await ui.field(page, "Replicas").selectOption("3");
    await ui.press(ui.button(page, "Create disk"));
    await page.getByText("Waiting for web1").waitFor();
    const [download] = await Promise.all([
      page.waitForEvent("download"),
      ui.button(page, "Download web1.token").click(),
    ]);
    await download.saveAs(join(setup.output, download.suggestedFilename()));

    const lines = await page.getByRole("code").filter({ hasText: "clusteradm disk attach" }).innerText();
    await request({ kind: "paste", lines });
    await page.locator(".notice.tone-ok").filter({ hasText: "Host web1 is logged in through 3 paths" }).waitFor();
    const check = "echo written >/srv/data/file; sync /srv/data/file; grep ' /srv/data ' /proc/mounts";
    assert.match(await request<string>({ kind: "paste", lines: check }), /^\/dev\/\S+ \/srv\/data ext4 rw/m);
  },
};

/** binaryAlone visits the console of a clusterd whose source tree no longer exists. */
export const binaryAlone: Suite = {
  async "the binary serves every page"() {
    await adm("volume create db --size 16M --replicas 1");
    const page = await ui.newUser("admin", "admin");
    page.on("response", (response) => {
      const isFile = !response.url().includes("/v1/");
      if (isFile && response.status() >= 400) ui.fault(`${response.url()} returns ${response.status()}`);
    });
    await page.reload();
    await page.locator("canvas").first().waitFor();
    for (const path of await ui.mainPages(page)) {
      await ui.open(page, path);
      await ui.checkNoError(page, path);
    }
  },
};
