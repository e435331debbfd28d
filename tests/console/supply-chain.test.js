// Signers, gates, scanning and findings in the console. Each test builds on those before it.
// pages.test.js checks these pages while they are empty, and their forms.
import assert from "node:assert/strict";
import { json } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { Browser, findProblems } from "./support/browser.js";
import { Cluster, eventually } from "./support/cluster.js";
import { confirm, enter, follow, press, submit } from "./support/forms.js";
import { Registry } from "./support/registry.js";
import { DATABASE, finding, Scanner } from "./support/scanner.js";
import { SigningKey } from "./support/signing.js";

const ADVISORY = "CVE-2099-0001";
const MARKUP = `"><img id=injected src=x onerror=alert(1)><script>alert(2)</script>`;
const HOSTILE_FINDING = { ...finding(MARKUP, MARKUP, "low", `${MARKUP}\u202egpj.exe`), version: MARKUP, url: "javascript:alert(3)" };
const FINDINGS = {
  "shop/cart": [finding(ADVISORY, "thumbnails", "critical"), HOSTILE_FINDING],
  "billing/api": [finding(ADVISORY, "invoices", "critical")],
};
const key = new SigningKey();
let cluster, browser, page, paris, registry, scanner, cart, search;

before(async () => {
  const env = { LONGSHORE_READS_PULL_COUNT_INTERVAL: "1s" };
  [cluster, browser] = await Promise.all([Cluster.start({ regions: ["paris"], env }), Browser.launch()]);
  [paris] = cluster.regions;
  registry = new Registry(paris);
  scanner = await Scanner.start(cluster);
  await cluster.cli("policy", "set", "billing", "--scan", "on");
  await registry.image("billing/api", "v1");
  search = await pushSearch("v1");
  cart = await pushCart("v1");
  await registry.resolve("shop/cart", "v1");
  page = await browser.logIn(paris);
});

after(() => Promise.all([cluster.stop(), browser.close()]));

/** These push the same digest under every tag. */
const pushSearch = (tag) => registry.image("shop/search", tag, { layers: { search: 1000 } });
const pushCart = (tag) => registry.index("shop/cart", tag, { layers: { cart: 1000 } });

const open = (address, on = page) => on.goto(`${paris.url}/${address}`);
const openTab = (name) => follow(page, name, page.getByRole("navigation", { name: "Supply chain", exact: true }));
const vulnerabilities = (name, query = { advisory: ADVISORY }) =>
  `console/namespace/vulnerabilities?${new URLSearchParams({ name, ...query })}`;
const card = (name, on = page) => on.locator("section", { has: on.getByRole("heading", { name, exact: true }) });
const rows = (name, hasText, on = page) => on.getByRole("table", { name, exact: true }).getByRole("row").filter({ hasText });

async function checkPage() {
  assert.deepEqual(await findProblems(page), []);
}

async function checkMarkupIsText() {
  assert.equal(await page.locator("#injected, [href^=javascript]").count(), 0);
  assert.ok(!(await page.locator("body").textContent()).includes("\u202e"));
}

/** A page does not wait long for signatures and findings. A live update brings what it has missed. */
function waitForVerdict(verdict, reason, on = page) {
  const has = on.getByText(verdict, { exact: true });
  return card("Gates", on).getByRole("definition").filter({ has, hasText: reason }).waitFor();
}

test("an operator sets the advisory database, and sees the worker and the queue", async () => {
  await follow(page, "Supply chain");
  await openTab("Scanning");
  await follow(page, "Set database");
  await submit(page, { Artifact: DATABASE }, "Save database");
  await follow(page, "Continue");
  await rows("Waiting scans", /billing\/api.*no advisory database/).waitFor();
  await scanner.acceptDatabase();
  await card("Advisory database").getByText("3 h ago").waitFor();
  await rows("Workers", /worker-1.*paris/).waitFor();
  await checkPage();
});

test("an operator adds a signer", async () => {
  await cluster.cli("signer", "create", "ci", "--issuer", "https://ci.test", "--identity", "https://ci.test/shop/*");
  await openTab("Signers");
  await follow(page, "New signer");
  await submit(page, { Name: "release", "Public key": key.publicPem }, "Add signer");
  await follow(page, "Continue");
  await rows("Signers", /release.*by admin/).waitFor();
  await rows("Signers", "https://ci.test/shop/*").waitFor();
  await checkPage();
});

test("the dry run of a new gate lists the images in use that would not pass", async () => {
  const dryRun = () => cluster.json("gate", "set", "shop", "--signed-by", "release", "--dry-run");
  await eventually("the pull is counted", async () => (await dryRun()).preview.examined === 1);
  await openTab("Gates");
  await follow(page, "New gate");
  await enter(page, { Namespace: "shop", "Guarded tags": "prod-*", "Signed by": "release" });
  await page.getByLabel("Deny findings").selectOption("critical");
  await press(page, "Preview");
  await rows("Images that would not pass", /shop\/cart.*no valid signature/).waitFor();
  assert.equal(await rows("Images that would not pass", "shop/search").count(), 0);
  await checkPage();
  await confirm(page, "Create gate");
  await follow(page, "Continue");
  await rows("Gates", /shop.*prod-\*.*release.*critical and above.*Enforcing/).waitFor();
  await checkPage();
});

test("a refused image is allowed once it is scanned and signed, without a reload", async () => {
  await open("shop/search:v1");
  await waitForVerdict("Refused", /no valid signature by release.*has not finished/);
  // shop/cart has two platforms.
  await scanner.scan(4, FINDINGS);
  await card("Vulnerabilities").getByText("No known vulnerabilities").waitFor();
  await assert.rejects(pushSearch("prod-1"), /no valid signature/);
  await key.sign(registry, "shop/search", search);
  await waitForVerdict("Allowed");
  await card("Gates").getByText("is verified for release").waitFor();
  const [download] = await Promise.all([page.waitForEvent("download"), page.getByRole("link", { name: "Generated SBOM" }).click()]);
  assert.equal((await json(await download.createReadStream())).components[0].version, search.digest);
  await pushSearch("prod-1");
  await open("shop/search");
  await rows("Tags", /prod-1.*No known vulnerabilities.*Signed by release/).waitFor();
  await checkPage();
});

test("an image's page explains its refusal, and markup in a finding stays text", async () => {
  await new SigningKey().sign(registry, "shop/cart", cart);
  await open("shop/cart:v1");
  await waitForVerdict("Refused", `has the vulnerability ${ADVISORY}`);
  await card("Gates").getByText("does not count").waitFor();
  const critical = rows("Findings", /Critical.*thumbnails 1\.4\.2.*linux\/amd64, linux\/arm64.*1\.4\.3/);
  assert.equal(await critical.getByRole("link", { name: ADVISORY }).getAttribute("href"), FINDINGS["shop/cart"][0].url);
  await rows("Findings", MARKUP).waitFor();
  await checkMarkupIsText();
  await card("Vulnerabilities").getByText("2 platforms").click();
  await rows("Scanned platforms", /linux\/arm64.*scanned/).waitFor();
  await checkPage();
  // In a package search, `<` would be refused as a version range.
  await open(vulnerabilities("shop", { advisory: MARKUP }));
  await rows("Matching images", MARKUP).first().waitFor();
  await checkMarkupIsText();
});

test("an override allows an image until it is revoked", async () => {
  await open("console/admin/overrides");
  await follow(page, "New override");
  await submit(page, { Repository: "shop/cart", Digest: cart.digest, Reason: MARKUP }, "Add override");
  await follow(page, "Continue");
  await rows("Overrides", MARKUP).waitFor();
  await checkPage();
  await follow(page, /^shop\/cart/);
  await waitForVerdict("Allowed by an override", `By admin: ${MARKUP}`);
  await checkMarkupIsText();
  await pushCart("prod-1");
  await open("console/admin/overrides");
  await follow(page, /^Revoke shop\/cart/);
  await confirm(page, "Revoke override");
  await assert.rejects(pushCart("prod-2"), /no valid signature/);
});

test("a search by advisory leads to an exception, which allows the image until it is removed", async () => {
  await key.sign(registry, "shop/cart", cart);
  await open(vulnerabilities("shop", {}));
  await enter(page, { Advisory: ADVISORY });
  await page.getByLabel("Used", { exact: true }).selectOption("7d");
  await press(page, "Search");
  await page.getByRole("heading", { name: "2 matching images" }).waitFor();
  assert.equal(await rows("Matching images", /shop\/cart.*thumbnails.*Critical.*paris/).count(), 2);
  await follow(page, "Add exception");
  await submit(page, { Reason: "no uploads" }, "Add exception");
  await open("shop/cart:v1");
  await waitForVerdict("Allowed");
  await rows("Findings", /Critical, excepted.*Excepted by admin until .*: no uploads/).waitFor();
  await open(vulnerabilities("shop"));
  await rows("Matching images", "Critical, excepted").first().waitFor();
  await rows("Exceptions", /shop.*no uploads.*by admin.*in 30 days/).waitFor();
  await checkPage();
  await follow(page, `Remove ${ADVISORY} in shop`);
  await confirm(page, "Remove exception");
  await open("shop/cart:v1");
  await waitForVerdict("Refused", `has the vulnerability ${ADVISORY}`);
});

test("a tenant sees only their own findings, and no step that needs a role", async () => {
  await cluster.addUser("lead");
  await cluster.cli("grant", "lead", "admin", "shop");
  await cluster.cli("scan", "exception", "create", ADVISORY, "billing", "--ttl", "1h", "--reason", "invoices are trusted");
  await open("billing/api:v1");
  await rows("Findings", "invoices are trusted").waitFor();
  await page.close();
  const lead = await browser.logIn(paris, "lead");
  await open(vulnerabilities("shop"), lead);
  await lead.getByRole("heading", { name: "2 matching images" }).waitFor();
  await rows("Gates", /shop.*prod-\*.*Enforced/, lead).waitFor();
  assert.doesNotMatch(await lead.content(), /billing|invoices|Add exception|Import OpenVEX/);
  await open("shop/cart:v1", lead);
  await waitForVerdict("Refused", `has the vulnerability ${ADVISORY}`, lead);
  await rows("Findings", "thumbnails", lead).waitFor();
  assert.doesNotMatch(await card("Gates", lead).innerText(), /cluster-cli/);
  const hidden = { [vulnerabilities("billing")]: 403, "billing/api:v1": 404, "console/admin/scanning": 403 };
  for (const [address, status] of Object.entries(hidden)) {
    assert.equal((await open(address, lead)).status(), status, address);
    assert.doesNotMatch(await lead.content(), /invoices/);
  }
});
