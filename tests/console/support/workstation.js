// A user's machine: its own home directory, the credential helper, and real docker, podman and Helm.
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import path from "node:path";
import { promisify } from "node:util";
import { ROOT, eventually } from "./cluster.js";

const HELPER = "docker-credential-longshore";
const HELM = path.resolve(ROOT, process.env.CARGO_TARGET_DIR ?? "target", "packaging/helm/bin");

export class Workstation {
  constructor(cluster, caFile) {
    this.cluster = cluster;
    this.caFile = caFile;
    this.home = fs.mkdtempSync(`${cluster.directory}/home-`);
    this.socket = `unix://${this.home}/docker.sock`;
    this.env = { PATH: `${cluster.env.PATH}:${HELM}`, HOME: this.home, XDG_RUNTIME_DIR: this.home };
  }

  /** An empty /run keeps the engine away from any containerd or plugin of this machine. */
  async startDocker() {
    fs.writeFileSync(`${this.home}/daemon.json`, "{}");
    const paths = [`--config-file=${this.home}/daemon.json`, `--data-root=${this.home}/docker`, `--host=${this.socket}`];
    const script = 'mount -t tmpfs tmpfs /run && exec dockerd --storage-driver=vfs --bridge=none --iptables=false "$@"';
    this.engine = spawn("unshare", ["--mount", "sh", "-c", script, "sh", ...paths], { env: this.env, stdio: "ignore" });
    this.exited = once(this.engine, "exit");
    await eventually("the Docker engine answers", () => this.docker("version"));
  }

  async stop() {
    this.engine?.kill();
    await this.exited;
  }

  docker(...args) {
    return this.cluster.run("docker", ["--host", this.socket, ...args], { env: this.env });
  }

  podman(command, ...args) {
    const storage = ["root", "runroot", "tmpdir"].map((option) => `--${option}=${this.home}/${option.slice(0, 2)}`);
    return this.cluster.run("podman", [...storage, "--storage-driver=vfs", command, "--tls-verify=false", ...args], { env: this.env });
  }

  helm(...args) {
    return this.cluster.run("helm", args, { env: { ...this.env, SSL_CERT_FILE: this.caFile } });
  }

  helper(...args) {
    return this.cluster.run(HELPER, args, { env: this.env });
  }

  async credential(host) {
    return JSON.parse(await this.cluster.run(HELPER, ["get"], { env: this.env, input: host }));
  }

  /** Runs a browser login. `browse` gets the address that it prints, and returns the code to paste, if any. */
  async logIn(args, browse, program = HELPER) {
    const running = promisify(execFile)(program, ["login", ...args], { env: { ...this.env, BROWSER: "true" }, timeout: 60_000 });
    const { stdin, stderr } = running.child;
    const address = new Promise((resolve) => {
      let printed = "";
      stderr.on("data", (text) => {
        printed += text;
        const match = printed.match(/^ {2}(http\S+)\n/m);
        if (match) resolve(match[1]);
      });
    });
    const [{ stdout }] = await Promise.all([running, address.then(browse).then((code) => code && stdin.end(`${code}\n`))]);
    return stdout;
  }
}
