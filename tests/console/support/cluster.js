// Starts real nodes on fixed loopback ports, and administers them with cluster-cli.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

export const ROOT = path.resolve(import.meta.dirname, "../../..");
const target = process.env.CARGO_TARGET_DIR ?? "target";
export const PROGRAMS = path.resolve(ROOT, process.env.LONGSHORE_TEST_PROGRAMS ?? `${target}/debug`);
/** The password of every user that `addUser` creates. */
export const PASSWORD = "a password for tests only";
/** The deadline of every wait. It allows for a busy machine. */
export const WAIT_TIMEOUT_MS = 90_000;
const LOCATIONS = { paris: "48.86,2.35", virginia: "38.95,-77.45", tokyo: "35.68,139.69", sydney: "-33.87,151.21" };

/** Repeats `check` until it neither throws nor returns false. */
export async function eventually(what, check, timeout = WAIT_TIMEOUT_MS) {
  const deadline = performance.now() + timeout;
  let cause;
  while (performance.now() < deadline) {
    try {
      const result = await check();
      if (result !== false) return result;
    } catch (error) {
      cause = error;
    }
    await sleep(100);
  }
  throw new Error(`timed out waiting until ${what}`, { cause });
}

class Region {
  constructor(cluster, name, env) {
    const number = cluster.regions.length + 1;
    this.name = name;
    this.host = `127.0.0.1:${5000 + number}`;
    this.url = `http://${this.host}`;
    this.peer = `127.0.0.1:${7000 + number}`;
    this.directory = path.join(cluster.directory, name);
    fs.mkdirSync(this.directory);
    this.env = {
      ...cluster.env,
      LONGSHORE_HTTP_LISTEN: this.host,
      LONGSHORE_PEER_LISTEN: this.peer,
      LONGSHORE_METRICS_LISTEN: `127.0.0.1:${5100 + number}`,
      LONGSHORE_STORAGE_DATA: `${this.directory}/data`,
      LONGSHORE_STORAGE_BLOBS: `${this.directory}/blobs`,
      LONGSHORE_STORAGE_PREFIXES_MAX: "0s",
      LONGSHORE_RAFT_PROFILE: "lan",
      ...env,
    };
  }

  async start() {
    const log = fs.openSync(`${this.directory}/node.log`, "a");
    this.process = spawn(`${PROGRAMS}/longshore-node`, { cwd: this.directory, env: this.env, stdio: ["ignore", log, log] });
    this.exited = once(this.process, "exit");
    fs.closeSync(log);
    const isAlive = async () => (await fetch(`${this.url}/healthz`, { signal: AbortSignal.timeout(2000) })).ok;
    await eventually(`${this.name} listens`, isAlive).catch(() => assert.fail(this.log()));
  }

  async kill(signal = "SIGKILL") {
    this.process.kill(signal);
    await this.exited;
  }

  log() {
    return fs.readFileSync(`${this.directory}/node.log`, "utf8");
  }
}

export class Cluster {
  directory = fs.mkdtempSync(path.join(os.tmpdir(), "longshore-console-"));
  env = { PATH: `${PROGRAMS}:${process.env.PATH}`, HOME: this.directory };
  regions = [];

  /** Starts a cluster that requires login. Its user `admin` has the operate role and every repository permission. */
  static async start({ regions = ["paris", "virginia", "tokyo"], env = {}, regionEnv = {} } = {}) {
    assert.deepEqual(Object.keys(os.networkInterfaces()), ["lo"], "run this under .ci/loopback-only");
    const cluster = new Cluster();
    process.once("exit", () => cluster.regions.forEach((region) => region.process.kill("SIGKILL")));
    const [first, ...others] = await Promise.all(regions.map((name) => cluster.addNode(name, { ...env, ...regionEnv[name] })));
    await cluster.cli("init", "--node", first.peer, "--region", first.name, `--location=${LOCATIONS[first.name]}`);
    for (const region of others) await cluster.join(region);
    await cluster.addUser("admin");
    await cluster.cli("grant", "admin", "all", "");
    await cluster.cli("role", "set", "admin", "operate");
    return cluster;
  }

  /** Starts a node that is not a member yet. */
  async addNode(name, env = {}) {
    const region = new Region(this, name, env);
    this.regions.push(region);
    await region.start();
    return region;
  }

  async join({ name, peer }, ...options) {
    const token = await this.cli("token", "create", "--join", "--quiet");
    const node = ["--node", peer, "--region", name, `--location=${LOCATIONS[name]}`];
    await this.cli("join", this.regions[0].peer, ...node, "--token", token, "--skip-checks", ...options);
  }

  /** Starts a node and joins it to `region` as the member `name`. */
  async addMember(region, name, ...options) {
    const node = await this.addNode(name);
    await this.join({ name: region, peer: node.peer }, "--member", name, ...options);
    return node;
  }

  /** Runs a program with the owner's home directory and returns its output. Throws if it fails. */
  async run(program, args, { input = "", env = {} } = {}) {
    const running = promisify(execFile)(program, args, { cwd: this.directory, env: { ...this.env, ...env }, timeout: WAIT_TIMEOUT_MS });
    // The program may exit without reading its input.
    running.child.stdin.on("error", () => {}).end(input);
    return (await running).stdout.trim();
  }

  cli(...args) {
    return this.run("cluster-cli", args);
  }

  async json(...args) {
    return JSON.parse(await this.cli(...args, "--json"));
  }

  addUser(name, ...options) {
    return this.run("cluster-cli", ["user", "create", name, "--password-stdin", ...options], { input: PASSWORD });
  }

  async stop() {
    await Promise.all(this.regions.map((region) => region.kill()));
    fs.rmSync(this.directory, { recursive: true });
  }
}
