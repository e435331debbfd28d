// The first example of the manual's single sign-on page, on real Keycloak.
import assert from "node:assert/strict";
import fs from "node:fs";
import { after, before, beforeEach, test } from "node:test";
import { Browser, findProblems } from "../support/browser.js";
import { Cluster, PASSWORD, ROOT } from "../support/cluster.js";
import { Registry } from "../support/registry.js";
import { Workstation } from "../support/workstation.js";
import { Keycloak } from "./server.js";

const MANUAL = fs.readFileSync(`${ROOT}/docs/operating/single-sign-on.md`, "utf8");
const keycloak = new Keycloak();
let cluster, browser, page, paris;

/** The manual's first code block in a language, with the addresses of this test. */
function example(language) {
  const block = MANUAL.split("```" + language)[1].split("```")[0];
  return block.replace("https://registry.example.com", paris.url).replace("https://id.example.com", keycloak.url);
}

function runExample(flags = "--client-id longshore") {
  return cluster.run("sh", ["-ec", example("sh").replace("--client-id longshore", `--ca-file registry.crt ${flags}`)]);
}

const press = (name) => page.getByRole("button", { name, exact: true }).click();
const recentLogin = async () => (await cluster.json("sso", "list")).recent_logins[0];
const groupsOf = (login) => login.claims.find((claim) => claim.name === "groups").value;

/** Fills in Keycloak's form, and returns the text of the page where the login ends. */
async function enterPassword(name) {
  await page.locator("#kc-form-login #username").fill(name);
  await page.locator("#password").fill(PASSWORD);
  await page.locator("#kc-login").click();
  await page.waitForURL((url) => url.origin !== keycloak.url);
  await page.locator("html:not(:has(meta[http-equiv=refresh])) h1").waitFor();
  return page.locator("body").innerText();
}

async function signIn(name, url = `${paris.url}/console/repositories`) {
  await page.goto(url);
  await press("Continue with Example staff");
  return enterPassword(name);
}

before(async () => {
  cluster = await Cluster.start({ regions: ["paris"] });
  [paris] = cluster.regions;
  await cluster.cli("cert", "self-signed", "localhost", "127.0.0.1", "--output", ".");
  await keycloak.start(cluster.directory);
  for (const name of ["staff", "engineering", "guests"]) await keycloak.create("groups", { name });
  await keycloak.addUser("web-dev", ["staff", "engineering"]);
  await keycloak.addUser("visitor", ["guests"]);
  fs.writeFileSync(`${cluster.directory}/client-secret.txt`, await keycloak.addClient(JSON.parse(example("json"))));
  await runExample();
  for (const name of ["payments/app", "other/app"]) await new Registry(paris).image(name, "v1");
  browser = await Browser.launch();
});

beforeEach(async () => {
  await page?.context().close();
  page = await browser.newPage({ ignoreHTTPSErrors: true });
});

after(async () => {
  await keycloak.stop();
  await Promise.all([browser?.close(), cluster?.stop()]);
});

test("the example admits staff, and maps their groups", async () => {
  const text = await signIn("web-dev");
  assert.match(text, /payments\//);
  assert.doesNotMatch(text, /other\//);
});

test("after the issuer's logout, a login needs the password", async () => {
  await signIn("web-dev");
  await press("Log out");
  await page.getByText("Logged out of the registry").waitFor();
  assert.deepEqual(await findProblems(page), []);
  await press("Log out of Example staff");
  await page.locator("#kc-logout").click();
  await press("Continue with Example staff");
  assert.match(await enterPassword("web-dev"), /web-dev/);
});

test("a refused user switches accounts, and reaches the page that they asked for", async () => {
  assert.match(await signIn("visitor"), /does not allow you/);
  await press("Use another account at Example staff");
  await page.locator("#kc-logout").click();
  assert.match(await enterPassword("web-dev"), /payments\//);
});

test("operators see the values of a refused login", async () => {
  await signIn("visitor");
  assert.equal(groupsOf(await recentLogin()), '["/guests"]');
  const admin = await browser.logIn(paris);
  await admin.goto(`${paris.url}/console/admin/people?tab=sso`);
  assert.match(await admin.locator("main").innerText(), /\/guests/);
  assert.deepEqual(await findProblems(admin), []);
  await admin.close();
});

test("the credential helper logs in and renews", async () => {
  const laptop = new Workstation(cluster);
  await laptop.logIn([paris.host], async (url) => assert.match(await signIn("web-dev", url), /Login approved/));
  await laptop.helper("renew");
  const { Username, Secret } = await laptop.credential(paris.host);
  await new Registry(paris, Username, Secret).image("payments/pushed", "v1");
});

test("cluster-cli logs in, and sees only the user's repositories", async () => {
  const laptop = new Workstation(cluster);
  const cli = (...args) => cluster.run("cluster-cli", args, { env: laptop.env });
  const browse = async (url) => assert.match(await signIn("web-dev", url), /Login approved/);
  await laptop.logIn([paris.url, "--sso"], browse, "cluster-cli");
  const listed = await cli("repo", "list", "--json");
  assert.match(listed, /payments\/app/);
  assert.doesNotMatch(listed, /other\/app/);
  await assert.rejects(cli("sso", "list"), /view/);
});

test("without the mapper, the claim is reported as missing, and realm roles work with a scope", async () => {
  const client = { ...JSON.parse(example("json")), clientId: "plain", protocolMappers: [] };
  fs.writeFileSync(`${cluster.directory}/client-secret.txt`, await keycloak.addClient(client));
  await keycloak.create("roles", { name: "staff" });
  await keycloak.create(`users/${await keycloak.addUser("api-dev", [])}/role-mappings/realm`, [await keycloak.get("roles/staff")]);
  await runExample("--client-id plain --replace");
  assert.match(await signIn("api-dev"), /did not send it/);
  const refused = await recentLogin();
  await runExample("--client-id plain --replace --scope microprofile-jwt");
  await press("Continue with Example staff");
  await page.waitForURL(`${paris.url}/console/repositories`);
  assert.equal(groupsOf(refused), "(not sent)");
});
