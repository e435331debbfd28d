// Single sign-on against real OpenID providers: in the console, and for docker, podman and Helm through the credential helper.
import assert from "node:assert/strict";
import fs from "node:fs";
import { after, before, test } from "node:test";
import { Browser, accessibilityViolations } from "./support/browser.js";
import { Cluster, eventually } from "./support/cluster.js";
import { CLIENT_ID, Issuer } from "./support/issuer.js";
import { Registry } from "./support/registry.js";
import { Workstation } from "./support/workstation.js";

const MARKUP = "<img src=x onerror=alert(1)>\u202eved";
const SECRET = "a client secret: 100% for tests";
let cluster, browser, page, staff, partners, laptop, caFile, paris, virginia, tokyo;

/** Adds a region that serves HTTPS with a private CA. */
async function addTlsRegion(name, keyFile) {
  const region = await cluster.addNode(name);
  await region.kill();
  Object.assign(region.env, { LONGSHORE_HTTP_CERTIFICATE: caFile, LONGSHORE_HTTP_KEY: keyFile });
  // This process does not trust the CA, so it probes the metrics port.
  region.url = `http://${region.env.LONGSHORE_METRICS_LISTEN}`;
  await region.start();
  region.url = `https://${region.host}`;
  await cluster.join(region);
  return region;
}

async function addIssuer(name, issuer, ...options) {
  await issuer.start();
  await cluster.cli("sso", "create", name, "--issuer", issuer.url, "--client-id", CLIENT_ID, "--ca-file", caFile, ...options);
}

/** Opens `url` without cookies, logs in at the issuer, and returns the text of the page where that ends. */
async function signIn(url, issuer, account) {
  await page.goto("about:blank");
  await page.context().clearCookies();
  await page.goto(url);
  await page.getByRole("button", { name: `Continue with ${issuer}` }).click();
  await page.getByLabel("Account", { exact: true }).fill(account);
  await page.keyboard.press("Enter");
  await page.locator("html:not(:has(meta[http-equiv=refresh])) h1").waitFor();
  return page.locator("body").innerText();
}

const repositories = (region) => `${region.url}/console/repositories`;
const image = (region) => `${region.host}/payments/app:v1`;
const charts = (region) => `oci://${region.host}/payments/charts`;
const plainHttp = (region) => `--plain-http=${region !== tokyo}`;
const pulls = (region) => [
  laptop.docker("pull", image(region)),
  laptop.podman("pull", image(region)),
  laptop.helm("show", "chart", `${charts(region)}/app`, "--version=0.1.0", plainHttp(region)),
];

before(async () => {
  [cluster, browser] = await Promise.all([Cluster.start({ regions: ["paris", "virginia"] }), Browser.launch()]);
  [paris, virginia] = cluster.regions;
  await cluster.cli("cert", "self-signed", "localhost", "127.0.0.1", "--output", ".");
  caFile = `${cluster.directory}/registry.crt`;
  const keyFile = `${cluster.directory}/registry.key`;
  laptop = new Workstation(cluster, caFile);
  [tokyo, page] = await Promise.all([addTlsRegion("tokyo", keyFile), browser.newPage({ ignoreHTTPSErrors: true }), laptop.startDocker()]);

  const common = { certificate: { cert: fs.readFileSync(caFile), key: fs.readFileSync(keyFile) }, regions: cluster.regions };
  staff = new Issuer({ port: 9001, secret: SECRET, ...common });
  staff.accounts.set("1", { preferred_username: "payments-dev", groups: ["Payments Team", "web"] });
  staff.accounts.set("2", { preferred_username: MARKUP, name: MARKUP, groups: [MARKUP] });
  staff.accounts.set("3", { preferred_username: "admin" });
  partners = new Issuer({ port: 9002, ...common });
  partners.accounts.set("1", { preferred_username: "agency-dev", groups: ["agency", "Payments Team"] });
  fs.writeFileSync(`${cluster.directory}/secret`, SECRET);
  await addIssuer("staff", staff, "--allow-anyone", "--client-secret-file=secret", "--map-group=Payments Team=payments");
  await addIssuer("partners", partners, "--claim=groups=agency", "--map-group=agency=web");
  await cluster.cli("grant", "@payments", "all", "payments");
  await cluster.cli("grant", "@web", "pull", "web");
  await Promise.all(["payments/ledger", "web/storefront"].map((name) => new Registry(paris).image(name, "v1")));
});

after(async () => {
  [staff, partners].forEach((issuer) => issuer?.stop());
  await laptop?.stop();
  await Promise.all([browser?.close(), cluster?.stop()]);
});

test("a console login returns to its page with only the mapped groups", async () => {
  const text = await signIn(repositories(tokyo), "staff", "1");
  assert.match(text, /payments-dev/);
  assert.match(text, /payments\//);
  assert.doesNotMatch(text, /web\//);
});

test("the same subject at a second issuer is another user with other groups", async () => {
  const text = await signIn(repositories(virginia), "partners", "1");
  assert.match(text, /agency-dev/);
  assert.match(text, /web\//);
  assert.doesNotMatch(text, /payments\//);
});

test("a claimed name does not take over an account with a password", async () => {
  assert.doesNotMatch(await signIn(repositories(paris), "staff", "3"), /payments\//);
  const admin = await browser.logIn(paris);
  await admin.goto(repositories(paris));
  assert.match(await admin.locator("main").innerText(), /payments\//);
  await admin.close();
});

test("markup and right-to-left marks in claims stay text", async () => {
  const text = await signIn(`${paris.url}/console/account`, "staff", "2");
  assert.match(text, /onerror/);
  assert.equal(await page.locator("[onerror]").count(), 0);
  assert.doesNotMatch(text + (await cluster.cli("user", "list")), /\u202e/);
});

test("the helper refuses a certificate from an unknown CA", async () => {
  await assert.rejects(laptop.helper("login", tokyo.host), /not trusted.*--ca-file/);
});

test("after one browser login, docker, podman and Helm work in every region", async () => {
  const output = await laptop.logIn([tokyo.host, "--ca-file", caFile], async (url) => {
    assert.match(await signIn(url, "staff", "1"), /Login approved/);
  });
  assert.match(output, /Logged in to .* as payments-dev/);
  await laptop.helm("create", "app");
  await laptop.helm("package", "app");
  await laptop.helm("push", "app-0.1.0.tgz", charts(tokyo));
  await laptop.docker("import", "app-0.1.0.tgz", image(paris));
  await laptop.docker("push", image(paris));
  for (const region of cluster.regions) await Promise.all(pulls(region));
  await laptop.podman("push", image(virginia), `${virginia.host}/payments/copy:v1`);
});

test("pulls continue while the issuer is stopped", async (context) => {
  staff.stop();
  context.after(() => staff.start());
  await assert.rejects(laptop.helper("renew"), /cannot renew the login/);
  await Promise.all(pulls(virginia));
});

test("a renewal picks up a removed group", async () => {
  staff.accounts.get("1").groups = [];
  await laptop.helper("renew");
  await eventually("the pull is denied", () => assert.rejects(laptop.docker("pull", image(paris)), /denied/));
});

test("docker logout revokes the credential in the other regions", async () => {
  const { Username, Secret } = await laptop.credential(virginia.host);
  const registry = new Registry(virginia, Username, Secret);
  await registry.expect(200, "GET", "/v2/");
  await laptop.docker("logout", paris.host);
  await eventually("the credential is refused", () => registry.expect(401, "GET", "/v2/"));
});

test("a machine without a browser logs in with a pasted code", async () => {
  partners.stop();
  await addIssuer("partners", partners, "--replace", "--allow-anyone", "--map-group=agency=payments", "--login-ttl=3s");
  await laptop.logIn([paris.host, "--no-browser", "--issuer=partners"], async (url) => {
    await signIn(url, "partners", "1");
    assert.deepEqual(await accessibilityViolations(page), []);
    return page.locator("#login-code").textContent();
  });
  assert.equal((await laptop.credential(tokyo.host)).Username, "agency-dev");
});

test("an expired login names the command that renews it", async (context) => {
  partners.stop();
  context.after(() => partners.start());
  await eventually("the login expires", () => assert.rejects(laptop.docker("pull", image(paris))));
  const advice = /has expired.*run `docker-credential-longshore login 127\.0\.0\.1:5001`/;
  await Promise.all(pulls(paris).map((pull) => assert.rejects(pull, advice)));
});

test("an expired login is renewed silently while its own region is down", async () => {
  await paris.kill();
  await eventually("docker pulls again", () => laptop.docker("pull", image(tokyo)));
});
