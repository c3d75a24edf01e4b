// The checks that visit every page and every dialog, and those that must wait.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Locator, Page } from "playwright-core";
import type { Node } from "../../../webui/app/api.gen";
import * as ui from "./browser";
import { adm, originOf, type Suite } from "./harness";
import { addWeakSpots, createSample, loseNode } from "./sample";

let page: Page;
let paths: string[];

async function visit(check: (path: string) => Promise<void>): Promise<void> {
  for (const path of paths) {
    await ui.open(page, path);
    await check(path);
  }
}

async function checkPage(path: string): Promise<void> {
  await ui.checkNoError(page, path);
  await ui.checkBothThemes(page, path);
}

/** checkDialog presses a button, checks the dialog that opens, and reports whether one has opened. */
async function checkDialog(trigger: Locator, focusReturnsTo: Locator): Promise<boolean> {
  await trigger.press("Enter");
  await ui.painted(page);
  const dialog = page.getByRole("dialog");
  if ((await dialog.count()) === 0) return false;
  const title = `the dialog "${await dialog.getByRole("heading").first().innerText()}"`;
  await ui.checkBothThemes(page, title, "dialog");
  await page.keyboard.press("Escape");
  await dialog.waitFor({ state: "detached" });
  if (!(await ui.hasFocus(focusReturnsTo))) ui.fault(`${title} does not return the focus`);
  return true;
}

/** everyPage is the suite of the soak tier. */
export const everyPage: Suite = {
  async setup() {
    page = await ui.newUser("admin", "admin");
  },

  async "the pages of an empty cluster are accessible"() {
    paths = await ui.allPages(page);
    await visit(checkPage);
  },

  async "the pages of a busy cluster are accessible"() {
    await createSample();
    paths = await ui.allPages(page);
    await visit(checkPage);
  },

  async "every dialog is accessible and returns the focus"() {
    const seen = new Set<string>();
    const isNew = (key: string) => !seen.has(key) && !!seen.add(key);
    let dialogs = 0;
    await visit(async (path) => {
      const section = path.split("/")[1];
      const buttons = page.getByRole("main").locator("button[type=button]:visible:not(th *, [aria-disabled=true])");
      const labels = await buttons.evaluateAll((all) => all.map((b) => b.ariaLabel ?? b.textContent?.trim() ?? ""));
      for (const label of labels) {
        const trigger = page.getByRole("main").getByRole("button", { name: label, exact: true }).first();
        if (!label.startsWith("Actions for")) {
          const opensNothing =
            /^(Copy|Download|Export|Next|Previous|All|Unhealthy|Internal|Deleted|Adoptable)\b|^\d/.test(label);
          if (!opensNothing && isNew(`${section} ${label}`) && (await trigger.count()) > 0)
            dialogs += Number(await checkDialog(trigger, trigger));
        } else if (isNew(`${path} ${label.split(" ", 3)}`)) {
          const items = page.locator(":popover-open").getByRole("button", { disabled: false });
          await trigger.press("Enter");
          await page.locator(":popover-open :is(a, button)").first().waitFor();
          const names = await items.allInnerTexts();
          await page.keyboard.press("Escape");
          for (const name of names.filter((item) => isNew(`${section} ${item}`))) {
            await trigger.press("Enter");
            dialogs += Number(await checkDialog(ui.button(page.locator(":popover-open"), name), trigger));
          }
        }
      }
    });
    assert.ok(dialogs >= 30, `only ${dialogs} dialogs have opened`);
  },

  async "no page scrolls sideways on a phone"() {
    await page.setViewportSize(ui.phone);
    await visit((path) => ui.checkFits(page, path));
    await page.setViewportSize(ui.desktop);
  },

  async "a node can be drained, after the password of a locked session"() {
    // A session that continues on another node is locked.
    const other = await page.context().newPage();
    const link = await page.evaluate(async () => (await (await fetch("/v1/web/session")).json()).others[0].continue);
    await other.goto(link + encodeURIComponent("/nodes/n2"));
    await ui.button(other, "Drain").click();
    await ui.button(other.getByRole("dialog", { name: "Drain node n2" }), "Drain").click();
    const prompt = other.getByRole("dialog", { name: "Enter your password" });
    await ui.field(prompt, "Password").fill(ui.password);
    assert.ok(!(await adm<Node>("node show n2")).drained);
    await ui.checkBothThemes(other, "the password prompt");
    await ui.button(prompt, "Continue").click();
    await ui.button(other, "Undrain").waitFor();
    assert.ok((await adm<Node>("node show n2")).drained);
    await adm("node undrain n2");
    await other.close();
  },

  async "six wrong passwords slow a login down but do not lock the user out"() {
    const guesser = await (await ui.newProfile()).newPage();
    await guesser.goto(`${originOf("n2")}/login`);
    const guess = { method: "POST", path: "/v1/web/login", body: { name: "admin", password: "not the password" } };
    for (const reply of await ui.fetchAll(guesser, Array(6).fill(guess))) assert.equal(reply.reason, "login_failed");
    const began = performance.now();
    const [reply] = await ui.fetchAll(guesser, [{ ...guess, body: { name: "admin", password: ui.password } }]);
    assert.equal(reply.status, 200);
    assert.ok(performance.now() - began >= 1000, "the seventh attempt was not delayed");
    await guesser.context().close();
  },

  async "a new problem is announced once"() {
    // A new volume is down for a moment, which is a problem of its own with the same text.
    await addWeakSpots();
    await ui.open(page, "/");
    await page.locator("li[data-code='volume.single-replica']", { hasText: "scratch" }).waitFor();
    await ui.open(page, "/tasks");
    const announced = await page.evaluateHandle(() => {
      const [texts, region] = [[] as string[], document.querySelector("#announcements[aria-live]") as Element];
      const options = { childList: true, characterData: true, subtree: true };
      new MutationObserver(() => texts.push(region.textContent ?? "")).observe(region, options);
      return texts;
    });
    await loseNode();
    await page.waitForFunction((texts) => texts.some((text) => text.includes("n3")), announced);
    await sleep(10_000);
    // Screen readers read nothing for an empty region.
    const texts = (await announced.jsonValue()).filter(Boolean);
    assert.deepEqual(texts, [...new Set(texts)]);
  },

  async "the pages of a degraded cluster are accessible"() {
    paths = await ui.allPages(page);
    await visit(checkPage);
  },

  async "reduced motion and forced colors lose nothing"() {
    const words = async () => (await page.getByRole("main").innerText()).match(/[A-Za-z]{4,}/g) ?? [];
    for (const path of ["/", "/volumes", "/nodes", "/fencing"]) {
      await page.emulateMedia({ reducedMotion: "no-preference", forcedColors: "none" });
      await ui.open(page, path);
      const before = await words();
      await page.emulateMedia({ reducedMotion: "reduce", forcedColors: "active" });
      await ui.painted(page);
      const after = new Set(await words());
      const lost = before.filter(
        (word) => /^(lost|degraded|faulted|online|primary|sync|stale)$/i.test(word) && !after.has(word),
      );
      assert.deepEqual(lost, [], path);
      assert.equal(
        await page.evaluate(() => document.getAnimations().filter((a) => a.playState === "running").length),
        0,
      );
      await ui.checkForcedColors(page, path);
      const unforced = await page.evaluate(() =>
        [...document.querySelectorAll("body *")]
          .filter((e) => [...e.childNodes].some((child) => child instanceof Text && child.data.trim() !== ""))
          .filter((e) => getComputedStyle(e).forcedColorAdjust === "none")
          .map((e) => e.outerHTML),
      );
      assert.deepEqual(unforced, [], `${path} has text that ignores the user's colors`);
    }
  },
};
