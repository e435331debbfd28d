// Example content for the tests and the screenshots, and the pages that show it.
import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { buildSettings, DESCRIPTION, pushChart, sbom, SOURCE } from "./contents.js";
import { Registry } from "./registry.js";
import { DATABASE, finding, Scanner } from "./scanner.js";
import { SigningKey } from "./signing.js";
import { SOURCE_URL, startSource } from "./source.js";

export const SIGNATURE = "application/vnd.dev.sigstore.bundle.v0.3+json";
export const SBOM = "application/spdx+json";

/** These pages need only the image payments/api:latest. */
export const PAGES = {
  regions: "/console",
  repositories: "/console/repositories",
  namespace: "/console/repositories?prefix=payments",
  search: "/console/repositories?q=api",
  repository: "/console/repository?name=payments/api",
  image: "/console/image?repository=payments/api&reference=latest",
  namespaces: "/console/namespaces",
  team: "/console/namespace?name=payments",
  activity: "/console/namespace/activity?name=payments",
  pulls: "/console/pulls",
  account: "/console/account",
  trash: "/console/trash",
  policies: "/console/admin/policies",
  people: "/console/admin/people",
  webhooks: "/console/admin/webhooks",
  audit: "/console/admin/audit",
  maintenance: "/console/admin/regions",
};

/** These pages need the content of `fill`. */
export const FILLED_PAGES = {
  chart: "/console/image?repository=payments/charts/api&reference=2.14.0",
  trashed: "/console/image?repository=web/storefront&reference=pr-482",
  teamRobot: "/console/robot?name=payments/cluster",
  teamWebhook: "/console/admin/webhook?name=payments/releases",
};

const DAY_MS = 86_400_000;
const REMOTE = `${SOURCE_URL} --allow-http --allow-network 127.0.0.1`;
const SETTINGS = [
  "policy set payments --quota 2GB --immutable-tags v*",
  "policy set web --quota 500MB --retention last=20,untagged=7d --yes",
  "policy set ml --placement paris,virginia",
  "grant @payments pull,push,delete payments",
  "grant @payments pull base",
  "grant payments-lead admin payments",
  "grant web-dev admin web",
  "robot create deployer --ttl 30d",
  "grant deployer pull payments",
  "robot issuer approve https://127.0.0.1:8443 payments",
  "role set auditor view",
  "webhook allow --network 127.0.0.0/8 --port 8080 --http",
  "webhook create deploy http://127.0.0.1:8080/deploy --prefix payments --kind tag-moved",
  "webhook create chat http://127.0.0.1:8080/broken --prefix web --kind tag-moved",
  `upstream create vendor --size 50GB --url ${REMOTE}`,
  `import start old --from ${REMOTE}`,
  `mirror create releases ${REMOTE}`,
];

/** What the admin of `payments` has set through the management API. */
const TEAM_SETTINGS = {
  "groups/payments%2Freviewers": { members: ["auditor", "web-dev"] },
  "grants/payments/@payments%2Freviewers": { permissions: ["pull"] },
  "grants/payments%2Fledger/ledger-dev": { permissions: ["push"], tags: ["pr-*"] },
  "grants/payments%2Fcharts/*": { permissions: ["pull"] },
  "robots/payments%2Fcluster": { permissions: ["pull"] },
  "namespaces/payments/policy": { trash_ms: 14 * DAY_MS, retention: { pushed_ms: 30 * DAY_MS, matching: ["latest"] } },
  "webhooks/payments%2Freleases": { url: "http://127.0.0.1:8080/deploy", tags: ["v*"] },
};

/** Repository, tags and the size of its own layer in MB. */
const IMAGES = [
  ["base/debian", ["13-slim"], 0.4],
  ["base/python", ["3.13", "3.14"], 17],
  ["ml/inference-api", ["2026.12"], 96],
  ["payments/api", ["pr-1207", "pr-1213"], 14],
  ["payments/ledger", ["v1.8.2", "v1.9.0"], 14],
  ["payments/jobs/settlement", ["v0.6.1"], 9],
  ["platform/ingress", ["1.14.0"], 21],
  ["web/storefront", ["main", "pr-482", "pr-497"], 12],
];

/** The layers of a release of payments/api. `scale` is the number of bytes that stand for 1 MB. */
export function releaseLayers(version, scale) {
  const sizes = { debian: 29.8, certificates: 1.3, runtime: 18.4, [`libraries ${version}`]: 27.2, [`app ${version}`]: 13.9 };
  return Object.fromEntries(Object.entries(sizes).map(([name, size]) => [name, Math.round(size * scale)]));
}

export async function pushRelease(registry, version, scale) {
  const annotations = {
    "org.opencontainers.image.description": "Card and bank transfer payments",
    "org.opencontainers.image.source": SOURCE,
    "org.opencontainers.image.version": version,
  };
  const options = { layers: releaseLayers(version, scale), annotations, build: buildSettings(version) };
  await registry.index("payments/api", version, options);
  const index = await registry.index("payments/api", "latest", options);
  await registry.referrer("payments/api", index, SIGNATURE);
  await registry.referrer("payments/api", index, SBOM, sbom(`payments/api:${version}`));
  return index;
}

/** Pushes a signed image that a gate refuses for its findings. Returns the address of its page. */
export async function pushVulnerableImage(cluster, registry, scale) {
  const repository = "payments/checkout";
  const key = new SigningKey();
  const scanner = await Scanner.start(cluster);
  await cluster.cli("scan", "database", "set", DATABASE);
  await scanner.acceptDatabase();
  await new Registry(cluster.regions[0]).put("signers/release", { key: key.publicPem });
  await cluster.cli("gate", "set", repository, "--tags", "prod-*", "--signed-by", "release", "--deny", "critical");
  const { debian } = releaseLayers("", scale);
  await key.sign(registry, repository, await registry.image(repository, "v3.2.0", { layers: { debian, app: 11 * scale } }));
  const findings = [
    finding("CVE-2099-0001", "receipt-pdf", "critical", "Remote code execution through an embedded font"),
    finding("CVE-2099-0417", "form-parser", "high", "Denial of service through deeply nested fields"),
    finding("CVE-2099-0852", "currency-format", "low", "Slow matching of long currency codes"),
  ];
  await scanner.scan(1, { [repository]: findings });
  await cluster.cli("scan", "exception", "create", "CVE-2099-0417", repository, "--ttl", "30d", "--reason", "The gateway limits nesting");
  return `/console/image?repository=${repository}&reference=v3.2.0`;
}

/** Receives webhooks on port 8080, and fails unless the path is /deploy. Returns the list of the bodies that it accepts. */
export async function startReceiver() {
  const accepted = [];
  const receiver = http.createServer((request, response) => {
    let body = "";
    request.on("data", (chunk) => (body += chunk));
    request.on("end", () => {
      if (request.url === "/deploy") accepted.push(body);
      response.writeHead(request.url === "/deploy" ? 204 : 502).end();
    });
  });
  await once(receiver.on("connection", (socket) => socket.unref()).listen(8080, "127.0.0.1").unref(), "listening");
  return accepted;
}

/** Does what the team `payments` does by itself. It ends with a push that is refused. */
async function actAsTeam(region) {
  const lead = new Registry(region, "payments-lead");
  for (const [path, body] of Object.entries(TEAM_SETTINGS)) await lead.put(path, body);
  const developer = new Registry(region, "payments-dev");
  await developer.put("descriptions/payments%2Fapi", { description: DESCRIPTION });
  await pushChart(developer, "payments/charts/api");
  await developer.signatureTag("payments/api", await developer.image("payments/api", "pr-1216"));
  await developer.expect(202, "DELETE", "/v2/payments/api/manifests/pr-1207");
  await assert.rejects(developer.image("payments/api", "v2.14.0"), /immutable/);
}

/** Fills a cluster of three regions. Returns a client for the robot `ci`. */
export async function fill(cluster, scale = 1000) {
  await startReceiver();
  await startSource();
  await cluster.addUser("payments-dev", "--group", "payments");
  for (const name of ["payments-lead", "web-dev", "auditor"]) await cluster.addUser(name);
  await cluster.cli("policy", "set", "", "--trash", "7d");
  for (const command of SETTINGS) await cluster.cli(...command.split(" "));
  const { secret } = await cluster.json("robot", "create", "ci");
  await cluster.cli("grant", "ci", "all", "");
  const registry = new Registry(cluster.regions[0], "ci", secret);
  await registry.expect(200, "GET", "/v2/_events?site=factory-1&state=syncing");
  const push = async ([repository, tags, size]) => {
    const { debian } = releaseLayers("", scale);
    for (const tag of tags) await registry.image(repository, tag, { layers: { debian, [repository + tag]: size * scale } });
  };
  await Promise.all(IMAGES.map(push));
  for (const version of ["v2.13.0", "v2.14.0"]) await pushRelease(registry, version, scale);
  await registry.expect(202, "DELETE", `/v2/web/storefront/manifests/${await registry.resolve("web/storefront", "pr-482")}`);
  await actAsTeam(cluster.regions[0]);
  for (const [position, region] of cluster.regions.entries()) {
    const reader = new Registry(region, "ci", secret);
    await Promise.all(Array.from({ length: 23 - 7 * position }, () => reader.resolve("payments/api", "latest")));
  }
  return registry;
}
