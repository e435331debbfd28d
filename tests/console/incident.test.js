// An operator finds what was built on a poisoned base, blocks it, and unblocks it.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Browser, findProblems } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { confirm, enter, follow, press } from "./support/forms.js";
import { Registry } from "./support/registry.js";

const REASON = `incident 42 <img id=injected src=x>`;
let cluster, browser, page, paris, registry;

before(async () => {
  [cluster, browser] = await Promise.all([Cluster.start({ regions: ["paris"] }), Browser.launch()]);
  [paris] = cluster.regions;
  registry = new Registry(paris);
  await registry.index("library/base", "3", { layers: { system: 4000, backdoor: 2000 } });
  await registry.index("payments/api", "v6", { layers: { system: 4000, v6: 1000 } });
  await registry.index("payments/api", "v7", { layers: { system: 4000, backdoor: 2000, v7: 1000 } });
  await cluster.run("cluster-cli", ["deployed", "report", "prod-eu", "-f", "-"], { input: "payments/api:v7" });
  page = await browser.logIn(paris);
});

after(() => Promise.all([cluster.stop(), browser.close()]));

async function checkPage(...texts) {
  for (const text of texts) await page.getByRole("main").getByText(text).first().waitFor();
  assert.deepEqual(await findProblems(page), [], page.url());
  assert.equal(await page.locator("#injected").count(), 0);
}

test("a base is blocked with the images that were built on it, and unblocked", async () => {
  await page.goto(`${paris.url}/library/base:3`);
  await follow(page, "Built on it");
  await checkPage("payments/api", "prod-eu");
  await follow(page, "Block");
  await enter(page, { Reason: REASON });
  await press(page, "Preview");
  await checkPage("payments/api", "prod-eu");
  await confirm(page, "Block");
  await follow(page, "Show the block");
  await checkPage(REASON, "payments/api");

  await follow(page, "Deployed images");
  await checkPage("Reporting");
  await follow(page, "prod-eu");
  await checkPage("Blocked");
  await follow(page, "payments/api:v7");
  await checkPage("This image is blocked", REASON, "Replace it at prod-eu.");
  assert.equal(await page.getByRole("main").locator(".good, .command").count(), 0);
  await page.goto(`${paris.url}/payments/api`);
  await checkPage("Blocked", "Deployed at prod-eu");

  await follow(page, "Supply chain");
  await follow(page, "Blocks");
  await checkPage(REASON);
  await follow(page, /^Unblock /);
  await checkPage("ends a protection");
  await confirm(page, "Unblock");
  assert.ok(await registry.resolve("payments/api", "v7"));
});
