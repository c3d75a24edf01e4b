// The main paths through the console, on a real cluster.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { type AddressInfo, connect } from "node:net";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { Page } from "playwright-core";
import type { AuditEntry, Fence, List, Volume, WebLink, WebSession } from "../../../webui/app/api.gen";
import * as ui from "./browser";
import { adm, originOf, request, type Suite, setup, shell, until } from "./harness";
import { allInSync, refuseLogin } from "./sample";
import { checkDialog } from "./steps";

const html = "<img src=x onerror=alert(1)>";
const htmlInitiator = `iqn.2026-11.test:${html}`;

let adminPage: Page | undefined;

/** admin returns the administrator's page, which n3 serves until that node is killed. */
async function admin(path: string): Promise<Page> {
  adminPage ??= await ui.newUser("admin", "admin", "n3");
  await ui.open(adminPage, path);
  return adminPage;
}

/** everyRoute returns a request for each route under /v1 that the filter accepts. */
function everyRoute(accept: (route: (typeof setup.routes)[number]) => boolean): ui.Call[] {
  return setup.routes
    .filter((route) => route.path.startsWith("/v1/") && accept(route))
    .map(({ method, path }) => ({
      method,
      path: path.replace(/{.*?}/g, "1"),
      body: method === "POST" ? {} : undefined,
    }));
}

async function volumeNames(): Promise<string[]> {
  return (await adm<List<Volume>>("volume list")).items.map((volume) => volume.name);
}

function pendingFence(): Promise<Fence> {
  return until("the fence waits for an operator", async () =>
    (await adm<List<Fence>>("fence list")).items?.find((fence) => fence.waiting?.includes("fence_manual")),
  );
}

async function openDeleteDialog(page: Page, volume: string) {
  const menu = ui.button(page, `Actions for volume ${volume}`);
  await ui.press(menu);
  await ui.press(ui.button(page, "Delete"));
  return { menu, dialog: page.getByRole("dialog", { name: `Delete volume ${volume}` }) };
}

const access: Suite = {
  async "nothing listens before the first link"() {
    for (const { origin } of setup.nodes) {
      const { hostname, port } = new URL(origin);
      const socket = connect(Number(port), hostname);
      await assert.rejects(once(socket, "connect"), { code: "ECONNREFUSED" }).finally(() => socket.destroy());
    }
  },

  async "a link opens the overview only once and only in time"() {
    const short = await adm<WebLink>("web link --valid 1s", "n3");
    const link = await adm<WebLink>("web link", "n3");
    const validFor = Date.parse(link.expires) - Date.now();
    assert.ok(validFor > 5 * 60_000 && validFor <= 10 * 60_000, `the link is valid for ${validFor} ms`);
    const page = await (await ui.newProfile()).newPage();
    await ui.listening(page.context(), "n3");
    await page.goto(link.url ?? "");
    await page.getByText(/Your role is/).waitFor();
    await ui.checkBothThemes(page, "the page of a link");
    await ui.acceptLink(page, "admin");
    adminPage = page;

    const stranger = await (await ui.newProfile()).newPage();
    await sleep(Math.max(0, Date.parse(short.expires) - Date.now()));
    for (const { url } of [link, short]) {
      await stranger.goto("about:blank");
      await stranger.goto(url ?? "");
      await stranger.getByRole("alert").filter({ hasText: "clusteradm web link" }).waitFor();
      assert.equal(await ui.field(stranger, "New password").isVisible(), false);
    }
    await stranger.context().close();
  },

  async "without a session there is only the login page"() {
    await admin("/");
    const page = await (await ui.newProfile()).newPage();
    await page.goto(`${originOf("n3")}/volumes`);
    assert.equal(new URL(page.url()).pathname, "/login");
    await page.context().addCookies([{ name: "__Host-blockhouse", value: "x".repeat(43), url: originOf("n3") }]);
    const calls = everyRoute(() => true);
    for (const [i, reply] of (await ui.fetchAll(page, calls)).entries()) {
      if (reply.status !== 401) ui.fault(`${calls[i].method} ${calls[i].path} returns ${JSON.stringify(reply)}`);
    }

    await ui.logIn(page, "admin", "not the password");
    await page.getByRole("alert").waitFor();
    assert.equal(await ui.field(page, "User name").inputValue(), "admin");
    await ui.checkBothThemes(page, "the login page");
    await ui.logIn(page, "admin");
    await ui.heading(page, "Volumes").waitFor();
    await page.context().close();
  },

  async "other sites can neither post to the console nor embed it"() {
    const origin = originOf("n3");
    const foreign = createServer((_, response) => {
      response.setHeader("Content-Type", "text/html");
      response.end(`<iframe src="${origin}/login"></iframe>
        <form method="post" action="${origin}/v1/volumes"><button>Send</button></form>`);
    }).listen(0, "127.0.0.1");
    await once(foreign, "listening");
    const profile = await ui.unwatchedProfile();
    try {
      await profile.addCookies(await (await admin("/")).context().cookies());
      const page = await profile.newPage();
      await page.goto(`http://127.0.0.1:${(foreign.address() as AddressInfo).port}/`);
      assert.deepEqual(
        page.frames().filter((frame) => frame.url().startsWith(origin)),
        [],
      );
      const [posted] = await Promise.all([
        page.waitForResponse(`${origin}/v1/volumes`),
        ui.button(page, "Send").click(),
      ]);
      assert.equal(posted.status(), 403);

      const misdirected = await profile.request.get(`${origin}/login`, { headers: { Host: "other.test" } });
      assert.equal(misdirected.status(), 421);
      assert.match(await misdirected.text(), /clusteradm web name add other\.test/);
    } finally {
      await profile.close();
      foreign.close();
    }
  },
};

const dailyWork: Suite = {
  async "an invalid form keeps its input and says what is wrong"() {
    const page = await admin("/volumes");
    await allInSync();
    const [name, size] = [ui.field(page, "Name"), ui.field(page, "Size")];
    await name.fill(html);
    await size.fill("large");
    await ui.press(ui.button(page, "Create volume"));
    await page.locator("[aria-invalid=true]:focus").waitFor();
    assert.equal(await size.getAttribute("aria-invalid"), "true");
    await size.fill("16M");
    await ui.press(ui.button(page, "Create volume"));
    await ui.errorOf(page).filter({ hasText: html }).waitFor();
    assert.deepEqual([await name.inputValue(), await size.inputValue()], [html, "16M"]);
    await ui.checkBothThemes(page, "a form with an error");

    await name.fill("clicked");
    await ui.field(page, "Replicas").selectOption("2");
    await ui.press(ui.button(page, "Create volume"));
    await page.getByRole("rowheader", { name: "clicked" }).waitFor();
  },

  async "the command in a dialog does the same as the dialog"() {
    const page = await admin("/volumes");
    await ui.press(ui.button(page, "Create volume"));
    const dialog = page.getByRole("dialog", { name: "Create a volume" });
    await ui.field(dialog, "Name").fill("pasted");
    await ui.field(dialog, "Replicas").selectOption("2");
    await ui.field(dialog, "Size").fill("16M");
    await shell(await dialog.getByRole("code").filter({ hasText: "16M" }).innerText());
    await ui.button(dialog, "Cancel").click();
    await page.getByRole("rowheader", { name: "pasted" }).waitFor();
    const [clicked, pasted] = await Promise.all(["clicked", "pasted"].map((v) => adm<Volume>(`volume show ${v}`)));
    const shape = (v: Volume) => [v.size, v.block_size, v.replicas?.length, v.integrity];
    assert.deepEqual(shape(pasted), shape(clicked));
  },

  async "the wizard gives a host a disk, by keyboard"() {
    await allInSync();
    const page = await admin("/hosts/new-disk");
    await ui.unlock(page);
    await ui.typeInto(ui.field(page, "Host"), "web1");
    await ui.typeInto(ui.field(page, "Size"), "32M");
    await ui.press(ui.button(page, "Create disk"));
    await page.getByText("Waiting for web1").waitFor();
    await page.getByText("clusteradm disk attach web1-data --token web1.token").waitFor();
    await ui.checkAccessible(page, "the wizard's result");

    const token = join(setup.artifacts, "web1.token");
    const [download] = await Promise.all([
      page.waitForEvent("download"),
      ui.press(ui.button(page, "Download web1.token")),
    ]);
    await download.saveAs(token);
    await request({ kind: "attach", token, volume: "web1-data", iops: 10 });
    await page.getByText("Host web1 is logged in through 2 paths").waitFor();
  },

  async "a volume in use cannot be deleted"() {
    const page = await admin("/volumes/web1-data");
    await ui.unlock(page);
    const { dialog, menu } = await openDeleteDialog(page, "web1-data");
    await ui.typeInto(ui.field(dialog, "Type web1-data to confirm"), "web1-data");
    await ui.enter(page);
    assert.match(await ui.errorOf(dialog).innerText(), /\bweb1\b(?!-)/);
    await ui.checkBothThemes(page, "a dialog with an error", "dialog");
    await page.keyboard.press("Escape");
    await until("the focus returns to the menu", () => ui.hasFocus(menu));
    assert.ok((await volumeNames()).includes("web1-data"));
  },

  async "the page and the server demand the name of a volume to delete"() {
    const page = await admin("/volumes/pasted");
    await ui.unlock(page);
    const calls = [undefined, "Pasted", "clicked"].map((confirm) => ({
      method: "DELETE",
      path: "/v1/volumes/pasted",
      confirm,
    }));
    for (const reply of await ui.fetchAll(page, calls)) assert.equal(reply.reason, "confirm_required");

    const { dialog } = await openDeleteDialog(page, "pasted");
    const confirmation = ui.field(dialog, "Type pasted to confirm");
    await ui.typeInto(confirmation, "paste");
    await ui.enter(page);
    await confirmation.and(page.locator("[aria-invalid=true]")).waitFor();
    assert.ok((await volumeNames()).includes("pasted"));
    await ui.typeInto(confirmation, "pasted");
    await ui.enter(page);
    await ui.heading(page, "Volumes").waitFor();
    assert.ok(!(await volumeNames()).includes("pasted"));
  },

  async "the Shares page creates a user, and shows why a share is refused"() {
    const page = await admin("/shares");
    await ui.unlock(page);
    const dialog = page.getByRole("dialog");
    await ui.press(ui.button(page, "Create user"));
    await ui.field(dialog, "Name").fill("alice");
    await dialog.getByLabel("SMB password").fill(ui.password);
    await ui.press(ui.button(dialog, "Create user"));
    await page.getByRole("row", { name: /alice 20000/ }).waitFor();

    await ui.press(ui.button(page, "Create share"));
    await ui.field(dialog, "Name").fill(html);
    await ui.field(dialog, "Size").fill("1G");
    await ui.field(dialog, "Address").fill("192.0.2.60/24");
    await dialog.getByRole("combobox", { name: "alice" }).selectOption("ro");
    await dialog.getByRole("code").filter({ hasText: "--allow alice:ro" }).waitFor();
    await checkDialog(page, "create-share");
    await ui.press(ui.button(dialog, "Create share"));
    await ui.errorOf(dialog).filter({ hasText: html }).waitFor();
    await page.keyboard.press("Escape");
  },

  async "HTML in a name is text"() {
    const target = await shell(`clusteradm --timeout 2m target create closed --alias '${html}' -o name`);
    await refuseLogin(htmlInitiator, target);
    const shown = {
      "/targets": html,
      [`/targets/${target}`]: html,
      "/hosts": htmlInitiator,
      "/hosts/refused": htmlInitiator,
      "/events/audit": "onerror=alert(1)",
      [`/volumes/${encodeURIComponent(html)}`]: html,
    };
    for (const [path, text] of Object.entries(shown)) {
      const page = await admin(path);
      await page.getByRole("main").getByText(text).first().waitFor({ state: "attached" });
      assert.equal(await page.locator("main img").count(), 0, path);
    }
  },

  async "the charts show the I/O of a host"() {
    const page = await admin("/volumes");
    const row = page.getByRole("row", { name: /web1-data/ });
    await row.getByRole("cell", { name: /^[\d.]+\s?(µs|ms|s)$/ }).waitFor();
    await row.getByRole("link", { name: "web1-data" }).click();
    await page
      .getByRole("img", { name: /^Chart: Latency\..*\d/ })
      .locator("canvas")
      .waitFor();
  },

  async "the main pages are accessible and fit a phone"() {
    const page = await admin("/");
    for (const path of await ui.mainPages(page)) {
      await ui.open(page, path);
      await ui.checkNoError(page, path);
      await ui.checkAccessible(page, path);
    }
    const paths = await ui.mainPages(page);
    await page.setViewportSize(ui.phone);
    for (const path of paths) {
      await ui.open(page, path);
      await ui.checkFits(page, path);
    }
    await page.setViewportSize(ui.desktop);
  },

  async "a viewer sees every page and can change nothing"() {
    const page = await ui.newUser("guest", "viewer", "n2");
    for (const path of await ui.mainPages(page)) {
      await ui.open(page, path);
      await ui.checkNoError(page, path);
    }
    await ui.open(page, "/volumes");
    await page.getByRole("button", { name: "Create volume", disabled: true }).and(page.getByTitle("viewer")).waitFor();

    const calls = everyRoute((route) => route.method !== "GET" && /^(operators|admins|hosts)/.test(route.who));
    assert.ok(calls.length > 50);
    for (const [i, reply] of (await ui.fetchAll(page, calls)).entries()) {
      if (reply.status !== 403 || reply.reason !== "role" || !reply.message?.includes("viewer")) {
        ui.fault(`${calls[i].method} ${calls[i].path} returns ${JSON.stringify(reply)}`);
      }
    }
    await page.context().close();
  },
};

// These scenarios run while the cluster has no volumes. Target-level fencing then proves nothing, so
// the fence of a lost node waits for an operator.
const lostNode: Suite = {
  async "one click opens the same page on another node"() {
    const page = await admin("/nodes/n2");
    await until("the other consoles are running", async () => {
      const session: WebSession = await page.evaluate(async () => (await fetch("/v1/web/session")).json());
      return session.others?.length === 2;
    });
    await page.reload();
    await page.getByText("Served by node n3").waitFor();
    await page.getByRole("button", { name: "Drain", disabled: false }).waitFor();
    await request({ kind: "kill", node: "n3" });
    await ui.banner(page).filter({ hasText: "n3 does not respond" }).waitFor();
    await page.getByRole("button", { name: "Drain", disabled: true }).waitFor();
    await ui.checkBothThemes(page, "a page whose node is gone");
    await page.getByRole("link", { name: "Open this page on n1" }).click();
    await page.waitForURL(`${originOf("n1")}/nodes/n2`);
    await ui.heading(page, "n2").waitFor();
  },

  async "the overview names the lost node, the cause and the last resort"() {
    await pendingFence();
    const page = await admin("/");
    const problem = page.locator("li[data-code='node.lost']");
    assert.match(await problem.innerText(), /n3.*Cause.*Action\s+Power the node on.*Last resort/s);
    assert.equal(await problem.locator(".primary, .command").count(), 0);
    await problem.getByText("Last resort").click();
    await ui.button(problem, "Confirm the reset").click();
    await page.getByRole("dialog").getByText("clusteradm fence_manual n3").waitFor();
    await page.keyboard.press("Escape");
    await ui.checkBothThemes(page, "the overview with problems");

    // A window of 1280 by 900 pixels with a zoom of 200% has the second size.
    for (const size of [ui.phone, { width: 640, height: 450 }]) {
      await page.setViewportSize(size);
      await ui.painted(page);
      // The locator waits for a moment without the banner that a busy node can cause.
      const action = page.locator("main:not(.stale)").getByRole("term").filter({ hasText: "Action" }).first();
      const box = await action.boundingBox();
      if (!box || box.y + box.height > size.height) ui.fault(`the first action is at ${box?.y} of ${size.height} px`);
      await ui.checkFits(page, "the overview with problems");
    }
    await page.setViewportSize(ui.desktop);
  },

  async "the page and the server accept only the exact confirmation of a fence"() {
    const { node, epoch } = await pendingFence();
    const page = await admin("/fencing");
    await ui.checkAccessible(page, "a pending fence");
    await ui.press(page.getByRole("button", { name: "Confirm that n3 was reset" }));
    const dialog = page.getByRole("dialog", { name: "Confirm that n3 was reset" });
    const [reason, word] = [ui.field(dialog, "What did you do?"), ui.field(dialog, "Type absolutely to confirm")];
    const invalid = page.locator("[aria-invalid=true]:focus");
    await ui.typeInto(word, "absolutely");
    await ui.enter(page);
    await reason.and(invalid).waitFor();
    await ui.typeInto(reason, `Pulled the plug ${html}`);
    for (const wrong of ["yes", "Absolutely"]) {
      await ui.typeInto(word, wrong);
      await ui.enter(page);
      await word.and(invalid).waitFor();
    }

    // The session came from n3, so it is locked. The requests below must fail for their own reasons.
    await ui.unlock(page);
    const valid = { node, epoch, reason: "Pulled the plug", confirm: "absolutely" };
    const changes = [
      { confirm: "yes" },
      { confirm: "Absolutely" },
      { reason: " " },
      { epoch: 0 },
      { epoch: epoch - 1 },
    ];
    const calls = changes.map((change) => ({ method: "POST", path: "/v1/fence/ack", body: { ...valid, ...change } }));
    for (const [i, reply] of (await ui.fetchAll(page, calls)).entries()) {
      assert.match(reply.code ?? "accepted", /refused|conflict/, JSON.stringify([changes[i], reply]));
    }
    assert.equal((await pendingFence()).epoch, epoch);

    await ui.typeInto(word, "absolutely");
    await ui.enter(page);
    await page.getByText("No fence is pending.").waitFor();
    await ui.open(page, "/fencing/history");
    await page.getByRole("row").filter({ hasText: "by admin" }).filter({ hasText: html }).first().waitFor();
  },

  async "the problem clears when the node returns"() {
    const page = await admin("/");
    const problems = page.locator("li[data-code^='node.']").filter({ hasText: "n3" });
    await problems.first().waitFor();
    await request({ kind: "start", node: "n3" });
    await allInSync();
    await page.getByText("3 of 3 voters online").waitFor();
    await problems.first().waitFor({ state: "detached" });
  },
};

const afterwards: Suite = {
  async "the audit log has each change with its user, and no secret"() {
    const entries = (await adm<List<AuditEntry>>("audit --who admin --limit 1000")).items;
    const logged = new Set(entries.map((e) => `${e.method} ${e.path} ${e.result === "ok" ? "ok" : "failed"}`));
    const expected = ["POST /v1/volumes ok", "POST /v1/hosts ok", "DELETE /v1/volumes/web1-data failed"];
    expected.push("DELETE /v1/volumes/pasted ok", "POST /v1/fence/ack failed", "POST /v1/fence/ack ok");
    assert.deepEqual(
      expected.filter((change) => !logged.has(change)),
      [],
    );

    const all = await shell("clusteradm audit --limit 10000 -o json");
    const cookies = await (await admin("/")).context().cookies();
    const key = JSON.parse(await readFile(join(setup.artifacts, "web1.token"), "utf8")).key.split("\n")[1];
    for (const secret of [ui.password, key, ...cookies.map((cookie) => cookie.value)]) {
      assert.ok(secret.length > 16 && !all.includes(secret), `the audit log contains ${secret}`);
    }
  },

  async "without quorum, the pages are readable and stale, and the login works"() {
    const page = await admin("/volumes");
    await request({ kind: "kill", node: "n2" });
    await request({ kind: "kill", node: "n3" });
    await ui
      .banner(page)
      .filter({ hasText: /no quorum.*as of.*\d:\d\d/s })
      .waitFor();
    await page
      .getByRole("button", { name: "Create volume", disabled: true })
      .and(page.getByTitle("no quorum"))
      .waitFor();

    const fresh = await (await ui.newProfile()).newPage();
    await fresh.goto(`${originOf("n1")}/volumes`);
    await ui.logIn(fresh, "admin");
    await fresh.getByRole("rowheader", { name: "web1-data" }).waitFor();
    await ui.banner(fresh).waitFor();
    await fresh.context().close();
    for (const path of [...(await ui.mainPages(page)), "/volumes/web1-data", "/nodes/n2"]) {
      await ui.open(page, path);
      await ui.checkNoError(page, path);
      assert.ok(await ui.banner(page).isVisible(), path);
    }
  },
};

/** mainPaths is the suite that every change must pass. */
export const mainPaths: Suite = { ...access, ...lostNode, ...dailyWork, ...afterwards };
