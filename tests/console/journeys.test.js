// The main tasks in the console, each done with the keyboard alone.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { accessibilityViolations, Browser } from "./support/browser.js";
import { Cluster, eventually, PASSWORD } from "./support/cluster.js";
import { SIGNATURE } from "./support/demo.js";
import { Registry } from "./support/registry.js";
import { SOURCE_URL, startSource } from "./support/source.js";

const TAB_STOPS_MAX = 120;
let cluster, browser, page, paris, tokyo, registry;

before(async () => {
  // No journey waits for a failover, and long timeouts keep a busy machine from causing one.
  const env = { LONGSHORE_RAFT_PROFILE: "wan" };
  [cluster, browser] = await Promise.all([Cluster.start({ env }), Browser.launch()]);
  [paris, , tokyo] = cluster.regions;
  registry = new Registry(paris);
  await cluster.cli("policy", "set", "", "--trash", "7d");
  page = await browser.logIn(paris, "admin", { permissions: ["clipboard-read", "clipboard-write"] });
});

after(() => Promise.all([cluster.stop(), browser.close()]));

/** Presses Tab until the element has the focus, which must be visible. */
async function tabTo(locator) {
  const element = await locator.elementHandle();
  for (let stops = 0; !(await element.evaluate((element) => element === document.activeElement)); stops++) {
    assert.ok(stops < TAB_STOPS_MAX, `Tab never reaches ${locator}`);
    await locator.page().keyboard.press("Tab");
  }
  assert.notEqual(await element.evaluate((element) => getComputedStyle(element).outlineStyle), "none", `${locator}`);
}

async function type(locator, text) {
  await tabTo(locator);
  await locator.page().keyboard.insertText(text);
}

/** Follows a link or submits a form. */
async function activate(role, name, on = page) {
  await tabTo(on.getByRole(role, { name, exact: true }).first());
  await Promise.all([on.waitForEvent("load"), on.keyboard.press("Enter")]);
}

const openImage = (repository, tag) => page.goto(`${paris.url}/console/image?repository=${repository}&reference=${tag}`);
const mainText = () => page.locator("main").innerText();

test("a visitor is led to the login, and logs in and out", async () => {
  const visitor = await browser.newPage();
  await visitor.goto(tokyo.url);
  await type(visitor.getByLabel("User name"), "admin");
  await type(visitor.getByLabel("Password"), "wrong password");
  await activate("button", "Log in", visitor);
  assert.equal(new URL(visitor.url()).pathname, "/console/login");
  assert.deepEqual(await accessibilityViolations(visitor), []);
  await type(visitor.getByLabel("Password"), PASSWORD);
  await activate("button", "Log in", visitor);
  assert.equal(visitor.url(), `${tokyo.url}/console`);
  const [cookie] = await visitor.context().cookies();
  assert.ok(cookie.httpOnly && cookie.sameSite !== "None");
  await activate("button", "Log out", visitor);
  await visitor.goto(`${tokyo.url}/console/admin/people`);
  assert.equal(new URL(visitor.url()).pathname, "/console/login");
  await visitor.close();
});

test("a search leads to an image and its pull command", async () => {
  const { digest } = await registry.index("shop/checkout", "v7");
  await registry.image("shop/catalog", "v1");
  await activate("link", "Repositories");
  await type(page.getByRole("searchbox"), "checko");
  await page.getByRole("link", { name: "shop/checkout" }).waitFor();
  assert.doesNotMatch(await mainText(), /catalog/);
  await activate("link", "shop/checkout");
  await activate("link", "v7");
  for (const fact of [digest, "linux/amd64", "linux/arm64"]) assert.ok((await mainText()).includes(fact), fact);
  await tabTo(page.locator("[data-copy]").first());
  await page.keyboard.press("Enter");
  await page.getByText("Copied").waitFor();
  assert.equal(await page.evaluate(() => navigator.clipboard.readText()), `docker pull ${paris.host}/shop/checkout:v7`);
});

test("an image is seen to arrive in another region without a reload", async () => {
  const base = { a: 1000, b: 1000, c: 1000 };
  await registry.image("shop/cart", "base", { layers: base });
  await openImage("shop/cart", "base");
  const inTokyo = page.locator("#region-tokyo");
  await inTokyo.getByText("Complete", { exact: true }).waitFor();
  // A paused region still takes the copies that a push needs for its durability.
  await cluster.cli("policy", "set", "shop/cart", "--durability", "local", "--yes");
  await cluster.cli("pause", "tokyo");
  // A linearizable read, so that tokyo has applied the pause.
  await new Registry(tokyo).resolve("shop/cart", "absent");
  await registry.image("shop/cart", "next", { layers: { ...base, d: 600_000, e: 900_000 } });
  await openImage("shop/cart", "next");
  assert.match(await inTokyo.innerText(), /3 of 5 layers, 1\.50 MB to go/);
  const loadedAt = await page.evaluate(() => performance.timeOrigin);
  await cluster.cli("resume", "tokyo");
  await inTokyo.getByText("Complete", { exact: true }).waitFor();
  assert.equal(await page.evaluate(() => performance.timeOrigin), loadedAt);
});

test("a tag is rolled back after a dry run", async () => {
  const good = await registry.image("shop/search", "prod", { layers: { good: 100 } });
  const bad = await registry.image("shop/search", "prod", { layers: { bad: 100 } });
  await openImage("shop/search", "prod");
  await activate("link", "Roll back");
  assert.match(await mainText(), /cluster-cli tags rollback shop\/search:prod --to[ =]\d+/);
  assert.equal(await registry.resolve("shop/search", "prod"), bad.digest);
  await activate("button", "Roll back");
  assert.equal(await new Registry(tokyo).resolve("shop/search", "prod"), good.digest);
});

test("a deleted image is restored with its signature", async () => {
  const index = await registry.index("shop/reviews", "v1");
  const signature = await registry.referrer("shop/reviews", index, SIGNATURE);
  const resolve = () => Promise.all(["v1", signature.digest].map((name) => new Registry(tokyo).resolve("shop/reviews", name)));
  await openImage("shop/reviews", "v1");
  await activate("link", "Delete image");
  await type(page.getByLabel(/to confirm/), "another name");
  await activate("button", "Delete image");
  assert.deepEqual(await resolve(), [index.digest, signature.digest]);
  await type(page.getByLabel(/to confirm/), "shop/reviews");
  await activate("button", "Delete image");
  assert.deepEqual(await resolve(), [null, null]);
  await activate("link", "Trash");
  await activate("link", /^Restore shop\/reviews/);
  await activate("button", "Restore");
  assert.deepEqual(await resolve(), [index.digest, signature.digest]);
});

test("a new robot pushes to its namespace only", async () => {
  await page.goto(`${paris.url}/console/admin/people?tab=robots`);
  await activate("link", "New robot");
  await type(page.getByLabel("Name", { exact: true }), "builder");
  await type(page.getByLabel("Namespace or repository"), "shop");
  await tabTo(page.getByRole("checkbox", { name: "Push" }));
  await page.keyboard.press("Space");
  await activate("button", "Preview");
  await activate("button", "Create robot");
  assert.deepEqual(await accessibilityViolations(page), []);
  const robot = new Registry(tokyo, "builder", await page.locator("#secret code").innerText());
  const { digest } = await robot.image("shop/built", "v1");
  assert.equal(await registry.resolve("shop/built", "v1"), digest);
  await robot.expect(403, "POST", "/v2/other/blobs/uploads/");
});

test("a live view shows a tenant's own push, and not another tenant's", async () => {
  await cluster.addUser("tenant");
  await cluster.cli("grant", "tenant", "pull", "mine");
  const tenant = await browser.logIn(tokyo, "tenant");
  await tenant.goto(`${tokyo.url}/console/repositories?q=tool`);
  for (const repository of ["theirs/tool", "mine/tool"]) await registry.image(repository, "v1");
  await eventually("the push is shown", async () => (await tenant.content()).includes("mine/tool"));
  assert.doesNotMatch(await tenant.content(), /theirs/);
});

test("a site's lag appears live, and a retired site is removed", async () => {
  await page.goto(`${paris.url}/console/admin/imports`);
  await activate("link", "Sites");
  const { next } = await (await registry.request("GET", "/v2/_events?site=ship-7")).json();
  await registry.expect(200, "GET", `/v2/_events?site=ship-7&applied=${next}`);
  await page.getByRole("row", { name: /ship-7.*Idle.*Up to date/ }).waitFor();
  await registry.image("fleet/app", "v1");
  await page.getByRole("row", { name: /ship-7.*pending/ }).waitFor();
  await activate("link", "Remove admin/ship-7");
  await activate("button", "Remove site");
  await page.goto(`${paris.url}/console/admin/sites`);
  await page.getByText("No sites yet").waitFor();
});

test("an import's page shows a new verification live, and the source's error as text", async () => {
  const error = "<b>quarantined</b>";
  await startSource(error);
  await cluster.cli("import", "start", "old", "--from", SOURCE_URL, "--allow-http", "--allow-network", "127.0.0.1");
  await page.goto(`${paris.url}/console/admin/import?name=old`);
  await page.getByText(error).first().waitFor();
  await assert.rejects(cluster.cli("import", "verify", "old"));
  await page.getByText("1 difference").first().waitFor();
});

test("the export form downloads a tar file", async () => {
  await registry.image("archive/app", "v1");
  await page.goto(`${paris.url}/console/admin/export/new`);
  await type(page.getByLabel("Namespace"), "archive");
  const [download] = await Promise.all([page.waitForEvent("download"), page.keyboard.press("Enter")]);
  assert.equal(await download.failure(), null);
  await activate("link", "Show progress");
  await page.getByRole("row", { name: /archive.*Completed/ }).waitFor();
});
