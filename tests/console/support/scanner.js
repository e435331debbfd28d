// A scan worker without Trivy. It speaks the worker's API, and reports the findings that a test chooses.
import assert from "node:assert/strict";
import { gzipSync } from "node:zlib";
import { eventually } from "./cluster.js";
import { Registry } from "./registry.js";

/** Where `Scanner.start` pushes an invented advisory database. */
export const DATABASE = "tools/trivy-db:2";
const DATABASE_AGE_MS = 3 * 3_600_000;
const SCANNER = "trivy 0.70.0 (analysis 2)";
const TRIVY = "application/vnd.aquasec.trivy";

export function finding(advisory, name, severity, title = `An invented flaw in ${name}`) {
  const url = `https://advisories.example.com/${advisory}`;
  return { advisory, package: name, version: "1.4.2", severity, fixed_version: "1.4.3", title, url };
}

/** The SBOM lists the packages of the findings, and one that keeps images from sharing a package set. */
function resultOf({ repository, digest, lease }, findings) {
  const component = ({ package: name, version }) => ({ type: "library", name, version, purl: `pkg:npm/${name}@${version}` });
  const components = [...findings, { package: "image", version: digest }].map(component);
  return { repository, digest, lease, outcome: "scanned", sbom: { bomFormat: "CycloneDX", specVersion: "1.6", components }, findings };
}

export class Scanner {
  #api;
  #database;

  constructor(api) {
    this.#api = api;
  }

  /** Creates the worker's robot, and pushes the database. */
  static async start(cluster) {
    const { secret } = await cluster.json("robot", "create", "scanner");
    await cluster.cli("grant", "scanner", "scan", "");
    const pusher = new Registry(cluster.regions[0]);
    const [repository, tag] = DATABASE.split(":");
    const config = await pusher.blob(repository, `${TRIVY}.config.v1+json`, Buffer.from("{}"));
    const layers = [await pusher.blob(repository, `${TRIVY}.db.layer.v1.tar+gzip`, Buffer.from("an invented database"))];
    await pusher.manifest(repository, tag, { config, layers });
    return new Scanner(new Registry(cluster.regions[0], "scanner", secret));
  }

  /** Activates the database, once an operator has set it. */
  async acceptDatabase() {
    this.#database = await eventually("the database is active", async () => {
      const { database, candidate } = await this.#claim();
      if (candidate) {
        await this.#post("database/check", JSON.stringify({ digest: candidate.digest, built_ms: Date.now() - DATABASE_AGE_MS }));
      }
      return database ?? false;
    });
  }

  /** Runs jobs until `count` platform images are scanned. `findings` maps a repository to those of each image in it. */
  async scan(count, findings) {
    let scanned = 0;
    await eventually(`${count} images are scanned`, async () => {
      const catalogs = (await this.#claim()).catalogs.map((job) => resultOf(job, findings[job.repository] ?? []));
      if (catalogs.length === 0) return false;
      const submission = { scanner: SCANNER, generation: this.#database.generation, catalogs };
      await this.#post("jobs/results", gzipSync(JSON.stringify(submission)), "application/octet-stream");
      scanned += catalogs.length;
      return scanned >= count;
    });
  }

  #claim() {
    const request = { worker: "worker-1", scanner: SCANNER, isolation: "namespaces", database: this.#database?.digest, limit: 100 };
    return this.#post("jobs/claim", JSON.stringify(request));
  }

  async #post(route, body, type = "application/json") {
    const response = await this.#api.request("POST", `/api/v1/scan/${route}`, body, type);
    const text = await response.text();
    assert.ok(response.ok, text);
    return JSON.parse(text);
  }
}
