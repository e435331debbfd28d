// What must hold on every page, and what a browser must not do with content that clients chose.
import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { after, before, test } from "node:test";
import { Browser, findProblems } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { fill, FILLED_PAGES, PAGES } from "./support/demo.js";

const PAGES_MAX = 140;
const MARKUP = `"><img id=injected src=x onerror=alert(1)><script>alert(2)</script>`;
/** Pages that the links must reach. Most of them are linked only if the example content has something to show there. */
const LINKED = [
  "/console/account/password",
  "/console/admin/group/new?namespace",
  "/console/admin/issuer/withdraw",
  "/console/admin/webhook/new?namespace",
  "/console/image/manifest",
  "/console/image/retag",
  "/console/namespace/members",
  "/console/namespace/policy/remove",
  "/console/namespaces/new",
  "/console/repository/describe",
  "/console/robot/new?namespace",
  "/console/tag/rollback",
];
let cluster, browser, page, paris, registry;

before(async () => {
  [cluster, browser] = await Promise.all([Cluster.start(), Browser.launch()]);
  [paris] = cluster.regions;
  registry = await fill(cluster);
  page = await browser.logIn(paris);
});

after(() => Promise.all([cluster.stop(), browser.close()]));

/** Equal for two URLs that show the same kind of page. */
function kindOf(address) {
  const { pathname, searchParams } = new URL(address, paris.url);
  // These confirmations have no fields, and differ only in their words.
  if (/\/(webhook|import|mirror)\/(pause|resume|sync|verify|test|redeliver)$/.test(pathname)) return "confirmation";
  if (/\/(webhook|import|mirror)\/(delete|remove)$/.test(pathname)) return "removal";
  // These forms have the same fields for creating and editing.
  const path = pathname.replace(/\/(webhook|upstream|import|mirror)\/edit$/, "/$1/new");
  return [path, searchParams.get("tab"), searchParams.get("view"), searchParams.has("namespace")].join();
}

test("every kind of page that a link leads to is accessible, light and dark, and fits a phone", async (context) => {
  const queue = [...Object.values({ ...PAGES, ...FILLED_PAGES }), "/console/no-such-page"];
  const seen = new Set(queue.map(kindOf));
  const problems = [];
  const visit = async (page, address) => {
    assert.ok(queue.length < PAGES_MAX);
    const response = await page.goto(paris.url + address);
    assert.ok(response.status() < 500 && (response.status() === 404) === address.includes("no-such"), address);
    assert.match(response.headers()["content-security-policy"], /^default-src 'none';(?!.*unsafe)/);
    problems.push(...(await findProblems(page)).map((problem) => `${address}: ${problem}`));
    const links = await page.locator("a[href^='/console']").evaluateAll((all) => all.map((link) => link.getAttribute("href")));
    queue.push(...links.filter((link) => !seen.has(kindOf(link)) && seen.add(kindOf(link))));
  };
  let visited = 0;
  const crawl = async (page) => {
    while (visited < queue.length) await visit(page, queue[visited++]);
  };
  const second = await browser.logIn(paris);
  await Promise.all([page, second].map(crawl));
  await second.close();
  context.diagnostic(`${queue.length} pages`);
  assert.deepEqual(problems, []);
  assert.deepEqual(LINKED.filter((address) => !seen.has(kindOf(address))), [], "no link leads to these pages");
});

test("markup and right-to-left marks stay text, also in a live update", async () => {
  const hostile = `${MARKUP}\u202egpj.exe`;
  await registry.image("text/app", "v1");
  await page.goto(`${paris.url}/console/image?repository=text/app&reference=v1`);
  const annotations = { [hostile]: hostile, "org.opencontainers.image.source": "javascript:alert(3)" };
  await registry.image("text/app", "v1", { annotations, architecture: hostile });
  const search = () => page.goto(`${paris.url}/console/repositories?q=${encodeURIComponent(hostile)}`);
  for (const show of [() => {}, () => page.reload(), search]) {
    await show();
    await page.getByText(MARKUP).first().waitFor({ state: "attached" });
    assert.equal(await page.locator("#injected, [href^=javascript]").count(), 0);
    assert.ok(!(await page.locator("body").textContent()).includes("\u202e"));
  }
});

test("a stored blob or manifest is downloaded, not rendered", async () => {
  await cluster.cli("grant", "*", "pull", "public", "--yes");
  const config = await registry.blob("public/page", "text/html", Buffer.from(`<!doctype html>${MARKUP}`));
  await registry.manifest("public/page", "html", { config, layers: [], annotations: { MARKUP } });
  for (const path of [`blobs/${config.digest}`, "manifests/html"]) {
    const url = `${paris.url}/v2/public/page/${path}`;
    await assert.rejects(page.goto(url), /Download is starting|ERR_ABORTED/);
    const { headers } = await fetch(url, { method: "HEAD" });
    assert.match(headers.get("content-security-policy"), /^sandbox;/);
    assert.equal(headers.get("x-content-type-options"), "nosniff");
  }
});

test("a form on another origin of the same site changes nothing", async () => {
  const action = `${paris.url}/console/admin/regions/pause?name=tokyo`;
  await page.goto(action);
  const fields = await page.locator("form.action").innerHTML();
  const form = `<form method=post action="${action}">${fields}</form>`;
  const other = http.createServer((_, response) => response.writeHead(200, { "content-type": "text/html" }).end(form));
  await once(other.listen(0, "127.0.0.1").unref(), "listening");
  await page.goto(`http://127.0.0.1:${other.address().port}`);
  const [response] = await Promise.all([page.waitForResponse(action), page.locator("button[value=apply]").click()]);
  assert.equal(response.status(), 403);
  assert.deepEqual((await cluster.json("status")).regions.map((region) => region.paused), [false, false, false]);
});

test("pages can be read without JavaScript", async () => {
  const plain = await browser.logIn(paris, "payments-dev", { javaScriptEnabled: false });
  await plain.goto(paris.url + PAGES.image);
  assert.match(await plain.locator("main").innerText(), /linux\/arm64/);
});

test("a node without a cluster names the commands that create or join one", async () => {
  const response = await page.goto((await cluster.addNode("sydney")).url);
  assert.equal(response.status(), 503);
  assert.match(await page.locator("main").innerText(), /cluster-cli init/);
  assert.deepEqual(await findProblems(page), []);
});
