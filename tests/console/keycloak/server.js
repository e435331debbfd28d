// Real Keycloak on loopback, with a realm `staff` that has only the default settings.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import path from "node:path";
import { PASSWORD, ROOT, eventually } from "../support/cluster.js";

const PROGRAM = path.resolve(ROOT, process.env.CARGO_TARGET_DIR ?? "target", "keycloak/current/bin/kc.sh");
/** This process does not trust the certificate, so it administers Keycloak over HTTP. */
const ADMIN_URL = "http://127.0.0.1:8080";

export class Keycloak {
  url = "https://localhost:8443";

  /** `directory` has registry.crt and registry.key. */
  async start(directory) {
    assert.ok(fs.existsSync(PROGRAM), "run tests/console/keycloak/install first");
    const env = {
      PATH: process.env.PATH,
      JAVA_OPTS_APPEND: "-XX:TieredStopAtLevel=1",
      KC_BOOTSTRAP_ADMIN_USERNAME: "admin",
      KC_BOOTSTRAP_ADMIN_PASSWORD: PASSWORD,
      KC_HTTPS_CERTIFICATE_FILE: `${directory}/registry.crt`,
      KC_HTTPS_CERTIFICATE_KEY_FILE: `${directory}/registry.key`,
    };
    const logFile = `${directory}/keycloak.log`;
    const log = fs.openSync(logFile, "a");
    // An empty /run keeps Keycloak away from this machine's D-Bus, where it looks for SSSD.
    const script = 'mount -t tmpfs tmpfs /run && exec "$0" start-dev --db=dev-mem --http-host=127.0.0.1';
    this.process = spawn("unshare", ["--mount", "sh", "-c", script, PROGRAM], { env, stdio: ["ignore", log, log] });
    this.exited = once(this.process, "exit");
    fs.closeSync(log);
    const isReady = () => (this.process.exitCode ?? this.process.signalCode) !== null || this.#token();
    const token = await eventually("Keycloak answers", isReady, 300_000).catch(() => null);
    assert.equal(typeof token, "string", fs.readFileSync(logFile, "utf8"));
    await this.#send("POST", "", { realm: "staff", enabled: true });
  }

  async #token() {
    const body = new URLSearchParams({ grant_type: "password", client_id: "admin-cli", username: "admin", password: PASSWORD });
    const url = `${ADMIN_URL}/realms/master/protocol/openid-connect/token`;
    const response = await fetch(url, { method: "POST", body, signal: AbortSignal.timeout(60_000) });
    assert.equal(response.status, 200);
    return (await response.json()).access_token;
  }

  async #send(method, route, body) {
    const headers = { authorization: `Bearer ${await this.#token()}`, "content-type": "application/json" };
    const options = { method, headers, body: JSON.stringify(body), signal: AbortSignal.timeout(60_000) };
    const response = await fetch(`${ADMIN_URL}/admin/realms${route}`, options);
    if (!response.ok) assert.fail(`${method} ${route}: ${await response.text()}`);
    return response;
  }

  async get(route) {
    return (await this.#send("GET", `/staff/${route}`)).json();
  }

  /** Returns the id of what was created, if it has one. */
  async create(route, body) {
    return (await this.#send("POST", `/staff/${route}`, body)).headers.get("location")?.split("/").pop();
  }

  /** Returns the client's secret. */
  async addClient(client) {
    return (await this.get(`clients/${await this.create("clients", client)}/client-secret`)).value;
  }

  addUser(username, groups) {
    const profile = { email: `${username}@example.com`, firstName: "Test", lastName: "User" };
    return this.create("users", { username, groups, enabled: true, credentials: [{ type: "password", value: PASSWORD }], ...profile });
  }

  async stop() {
    this.process?.kill("SIGKILL");
    await this.exited;
  }
}
