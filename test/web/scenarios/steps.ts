// Steps through the console's tables and dialogs.

import assert from "node:assert/strict";
import { join } from "node:path";
import type { Locator, Page } from "playwright-core";
import * as ui from "./browser";
import { setup, until } from "./harness";

/** submit fills in the open dialog, presses its button, and waits for the success. */
export async function submit(page: Page, button: string, texts: Record<string, string> = {}): Promise<void> {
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

/** row returns the rows of a table that contain a text. */
export function row(page: Page, table: string, text: string | RegExp): Locator {
  return page.getByRole("table", { name: table, exact: true }).getByRole("row").filter({ hasText: text });
}

/** choose presses an entry in the menu of a row. */
export async function choose(within: Locator, entry: string): Promise<void> {
  await within.getByRole("button", { name: /^Actions for/ }).click();
  await within.page().locator(":popover-open").getByText(entry, { exact: true }).click();
}

/** check checks a page, and saves a screenshot if the test has a directory for them. */
export async function check(page: Page, name: string): Promise<void> {
  await ui.checkNoError(page, name);
  await ui.checkAccessible(page, name);
  if (setup.output) await page.screenshot({ path: join(setup.output, `${name}.png`), fullPage: true });
}

/** checkDialog is like check for the open dialog. */
export async function checkDialog(page: Page, name: string): Promise<void> {
  await ui.checkAccessible(page, name, "dialog");
  if (setup.output) await page.screenshot({ path: join(setup.output, `${name}.png`) });
}
