// A team runs its namespace in the console. After `before`, no operator acts. Each test builds on the first.
import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { Browser, findProblems } from "./support/browser.js";
import { Cluster, eventually, PASSWORD } from "./support/cluster.js";
import { buildSettings, sbom, SOURCE } from "./support/contents.js";
import { SBOM, SIGNATURE, startReceiver } from "./support/demo.js";
import { enter, follow, press, submit } from "./support/forms.js";
import { Registry } from "./support/registry.js";

let cluster, browser, paris, deliveries, lead, developer, pusher;

before(async () => {
  [cluster, browser, deliveries] = await Promise.all([Cluster.start({ regions: ["paris"] }), Browser.launch(), startReceiver()]);
  [paris] = cluster.regions;
  for (const name of ["lead", "developer"]) await cluster.addUser(name);
  await cluster.cli("grant", "lead", "admin", "shop");
  await cluster.cli("webhook", "allow", "--network", "127.0.0.0/8", "--port", "8080", "--http");
  await new Registry(paris).image("billing/api", "v1");
  pusher = new Registry(paris, "developer");
  lead = await browser.logIn(paris, "lead");
});

after(() => Promise.all([cluster.stop(), browser.close()]));

const mainText = (page) => page.locator("main").innerText();
const openImage = (page, name) => page.goto(`${paris.url}/${name}`);
const openTab = (name) => follow(lead, name, lead.getByRole("navigation", { name: "Namespace", exact: true }));

/** For the pages that pages.test.js does not reach, because no link leads an operator there. */
async function checkPage(page) {
  assert.deepEqual(await findProblems(page), []);
}

test("a lead sets up a team", async (context) => {
  await follow(lead, "Namespaces");
  assert.doesNotMatch(await mainText(lead), /billing/);
  await follow(lead, "shop");

  await context.test("a group and its access", async () => {
    await openTab("Access");
    await follow(lead, "New group");
    await submit(lead, { Name: "devs", Accounts: "developer" }, "Create group");
    await follow(lead, "Continue");
    await follow(lead, "Grant access shop/devs");
    await submit(lead, { Push: true, Delete: true }, "Grant access");
    assert.doesNotMatch(await mainText(lead), /cluster-cli/);
    await follow(lead, "Continue");
    await lead.getByRole("row", { name: /@shop\/devs.*push/ }).waitFor();
    await pusher.image("shop/cart", "v1");
  });

  await context.test("a mistyped grantee is marked", async () => {
    await follow(lead, "Add grant");
    await submit(lead, { "Grant to": "develloper" }, "Grant access");
    await follow(lead, "Continue");
    await lead.getByRole("row", { name: /develloper.*Unclaimed/ }).waitFor();
  });

  await context.test("a robot, whose login line and pull secret work", async () => {
    await openTab("Robots");
    await follow(lead, "New robot");
    await submit(lead, { Name: "cluster" }, "Create robot");
    await checkPage(lead);
    const secret = await lead.locator("#secret code").innerText();
    const login = await lead.locator("#login-command .command code").innerText();
    for (const word of ["docker login", paris.host, "shop/cluster", secret]) assert.ok(login.includes(word), login);
    const [, encoded] = (await lead.locator("#pull-secret").innerText()).match(/\.dockerconfigjson: "?([\w+/=]+)/);
    const robot = new Registry(paris, ...atob(JSON.parse(atob(encoded)).auths[paris.host].auth).split(":"));
    assert.ok(await robot.resolve("shop/cart", "v1"));
    await robot.expect(403, "POST", "/v2/shop/cart/blobs/uploads/");
    await robot.expect(403, "GET", "/v2/billing/api/manifests/v1");
    await follow(lead, "Continue");
    await follow(lead, "shop");
  });

  await context.test("a policy", async () => {
    await openTab("Policy");
    await follow(lead, "Edit policy");
    const retention = { "Delete by rules": true, "Keep tags pushed within": "30d" };
    await submit(lead, { ...retention, "Immutable tags": "v*", Trash: "7d" }, "Save policy", "shop");
    await follow(lead, "Continue");
    assert.match(await mainText(lead), /In effect.*30 days.*v\*.*7 days/s);
  });

  await context.test("a webhook", async () => {
    await openTab("Webhooks");
    await follow(lead, "New webhook");
    await submit(lead, { Name: "deploy", URL: "http://127.0.0.1:8080/deploy" }, "Create webhook");
    const { digest } = await pusher.image("shop/cart", "main");
    await eventually("the push is delivered", () => deliveries.some((body) => body.includes(digest)));
  });
});

test("a developer lands on their repositories, and finds out why a push was refused", async () => {
  await assert.rejects(pusher.image("shop/cart", "v1", { layers: { fix: 100 } }), /immutable/);
  developer = await browser.logIn(paris, "developer");
  assert.equal(new URL(developer.url()).pathname, "/console/repositories");
  assert.doesNotMatch(await mainText(developer), /billing/);
  const notice = developer.locator(".notice", { hasText: "Your push to shop/cart:v1 was refused" });
  assert.match(await notice.innerText(), /immutable/);
  assert.doesNotMatch(await notice.innerText(), /cluster-cli/);
  await checkPage(developer);
  await developer.goto(`${paris.url}/console/account`);
  await developer.getByRole("row", { name: /shop\/cart:v1.*immutable/ }).waitFor();
  await checkPage(developer);
  await lead.goto(`${paris.url}/console/namespace/activity?name=shop`);
  await lead.getByRole("row", { name: /Push refused.*shop\/cart:v1.*immutable.*developer/ }).waitFor();
});

test("a developer inspects an image, and promotes it with its signature", async () => {
  const image = await pusher.image("shop/staging/cart", "rc", { build: buildSettings("rc") });
  const { mediaType, digest, size } = image;
  const signature = await pusher.referrer("shop/staging/cart", { mediaType, digest, size }, SIGNATURE);
  await pusher.referrer("shop/staging/cart", { mediaType, digest, size }, SBOM, sbom("cart"));
  await openImage(developer, "shop/staging/cart:rc");
  assert.equal(await developer.getByRole("link", { name: SOURCE }).getAttribute("href"), SOURCE);
  const [download] = await Promise.all([developer.waitForEvent("download"), developer.getByText("Download SBOM").click()]);
  assert.equal(await text(await download.createReadStream()), sbom("cart").toString());
  await follow(developer, "Retag or promote");
  await submit(developer, { "Target repository": "shop/cart", "Target tag": "v2" }, "Set tag");
  await follow(developer, "Open the image");
  assert.match(await mainText(developer), /shop\/cart:v2.*Immutable/s);
  assert.equal(await pusher.resolve("shop/cart", "v2"), digest);
  assert.equal(await pusher.resolve("shop/cart", signature.digest), signature.digest);
});

test("a developer deletes several tags, and restores one from its page", async () => {
  const tags = ["pr-1", "pr-2", "pr-3"];
  const digests = await Promise.all(tags.map(async (tag) => (await pusher.image("shop/cart", tag)).digest));
  const resolve = () => Promise.all(tags.map((tag) => pusher.resolve("shop/cart", tag)));
  await developer.goto(`${paris.url}/shop/cart`);
  assert.ok(await developer.getByLabel("Select v1").isDisabled());
  await enter(developer, { "Select pr-1": true, "Select pr-2": true });
  // A live update that moves the rows must keep the selection on the same tags.
  await pusher.image("shop/cart", "pr-4");
  await developer.getByLabel("Select pr-4").waitFor();
  await press(developer, "Delete selected");
  await checkPage(developer);
  await developer.getByLabel(/to confirm/).fill("shop/cart");
  await press(developer, "Delete tags");
  assert.deepEqual(await resolve(), [null, null, digests[2]]);
  await openImage(developer, "shop/cart:pr-1");
  assert.match(await mainText(developer), /in the trash.*Deleted by\s+developer/s);
  await follow(developer, "Restore");
  await press(developer, "Restore");
  assert.deepEqual(await resolve(), [digests[0], null, digests[2]]);
});

test("a developer changes their password", async () => {
  const password = "another password for tests";
  const change = async (current) => {
    await enter(developer, { "Current password": current, "New password": password, "Repeat the new password": password });
    await press(developer, "Change password");
  };
  await developer.goto(`${paris.url}/console/account`);
  await follow(developer, "Change password");
  await change("not the password");
  await pusher.expect(200, "GET", "/v2/");
  await change(PASSWORD);
  await developer.getByText("Your password was changed").waitFor();
  await new Registry(paris, "developer", password).expect(200, "GET", "/v2/");
  await pusher.expect(401, "GET", "/v2/");
});
