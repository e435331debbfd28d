// Another registry, with three tags of legacy/app. One of them cannot be pulled.
import { createHash } from "node:crypto";
import { once } from "node:events";
import http from "node:http";

export const SOURCE_URL = "http://127.0.0.1:8081";

const TYPE = "application/vnd.oci.image.manifest.v1+json";
const CONFIG = JSON.stringify({ os: "linux", architecture: "amd64" });

/** @param {string} body */
function digestOf(body) {
  return `sha256:${createHash("sha256").update(body).digest("hex")}`;
}

export async function startSource(message = "quarantined by the scanner") {
  const config = { mediaType: "application/vnd.oci.image.config.v1+json", digest: digestOf(CONFIG), size: CONFIG.length };
  const manifest = JSON.stringify({ schemaVersion: 2, mediaType: TYPE, config, layers: [] });
  const bodies = new Map([
    ["/v2/", "{}"],
    ["/v2/_catalog", JSON.stringify({ repositories: ["legacy/app"] })],
    ["/v2/legacy/app/tags/list", JSON.stringify({ tags: ["v1", "v2", "v3"] })],
    [`/v2/legacy/app/blobs/${config.digest}`, CONFIG],
  ]);
  for (const reference of ["v1", "v2", digestOf(manifest)]) bodies.set(`/v2/legacy/app/manifests/${reference}`, manifest);
  const server = http.createServer((request, response) => {
    const { pathname } = new URL(request.url ?? "/", SOURCE_URL);
    const body = bodies.get(pathname);
    if (body !== undefined) {
      response.writeHead(200, { "content-type": TYPE, "content-length": body.length, "docker-content-digest": digestOf(body) }).end(body);
    } else if (pathname.endsWith("/v3")) {
      response.writeHead(request.method === "HEAD" ? 200 : 412).end(JSON.stringify({ errors: [{ code: "DENIED", message }] }));
    } else {
      response.writeHead(404).end();
    }
  });
  await once(server.on("connection", (socket) => socket.unref()).listen(8081, "127.0.0.1").unref(), "listening");
}
