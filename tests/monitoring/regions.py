"""Three regions, each on a small disk of its own, and a client for them."""

import hashlib
import json
import os
from http.client import HTTPConnection
from pathlib import Path

from local_cluster import add_region, cli, processes, run, start_node, stop, until

HOSTS = {"paris": "127.0.0.1", "virginia": "127.0.0.2", "tokyo": "127.0.0.3"}
MANIFEST = "application/vnd.oci.image.manifest.v1+json"


def create() -> None:
    for number, region in enumerate(HOSTS, 1):
        Path(region).mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=1g,mode=700", "tmpfs", region)
        add_region(number, region, 'raft.profile = "lan"', "--open" if number == 1 else "")
    wait_until_ready()


def destroy() -> None:
    for region in HOSTS:
        if region in processes:
            kill(region)
        if Path(region).is_mount():
            run("umount", region)


def kill(region: str) -> None:
    process = processes.pop(region)
    process.kill()
    process.wait()


def wait_until_ready() -> None:
    until("all regions", lambda: all(request(region, "GET", "/readyz?for=push") == 200 for region in HOSTS))


def configure(region: str, key: str, value: object) -> None:
    file = Path(f"{region}.toml")
    lines = [line for line in file.read_text().splitlines() if not line.strip().startswith(f"{key} =")]
    file.write_text("\n".join([*lines, f"{key} = {json.dumps(value)}\n"]))


def reload(region: str) -> None:
    cli(f"node reload --node {HOSTS[region]}:7000")


def write_certificate(leaf_days: int = 90, issuer_days: int = 90) -> None:
    """Writes a chain of two certificates that have these days left, which may be negative."""
    for name, days, signer in (("issuer", issuer_days, ""), ("leaf", leaf_days, "-CA issuer.crt -CAkey issuer.key")):
        command = f"""faketime -f -10d openssl req -x509 -newkey ed25519 -nodes -subj /CN={name} -days {days + 10}
            -addext subjectAltName=DNS:registry.example.com -keyout {name}.key -out {name}.crt {signer}"""
        run(*command.split())
    Path("chain.crt").write_text(Path("leaf.crt").read_text() + Path("issuer.crt").read_text())


def enable_tls_and_backups() -> None:
    write_certificate()
    settings = {
        "http.certificate": str(Path("chain.crt").resolve()),
        "http.key": str(Path("leaf.key").resolve()),
        "http.plain": True,
        "backup.directory": str(Path("backups").resolve()),
        "backup.interval": "5s",
    }
    for key, value in settings.items():
        configure("paris", key, value)
    stop("paris")
    start_node("paris")
    wait_until_ready()


def request(region: str, method: str, path: str, body: bytes = b"", kind: str = "application/octet-stream") -> int:
    connection = HTTPConnection(HOSTS[region], 5000, timeout=60)
    try:
        connection.request(method, path, body, {"Content-Type": kind})
        response = connection.getresponse()
        response.read()
        return response.status
    finally:
        connection.close()


def write(region: str, method: str, path: str, body: bytes, kind: str = "application/octet-stream") -> None:
    until(f"{method} {path} in {region}", lambda: request(region, method, path, body, kind) == 201)


def upload(region: str, repository: str, blob: bytes) -> str:
    digest = "sha256:" + hashlib.sha256(blob).hexdigest()
    write(region, "POST", f"/v2/{repository}/blobs/uploads/?digest={digest}", blob)
    return digest


def push(region: str, repository: str, blob: bytes = b"") -> str:
    """Pushes an image with one blob as `latest`, and returns the digest of the blob."""
    blob = blob or os.urandom(2_000)
    digest = upload(region, repository, blob)
    config = {"mediaType": "application/octet-stream", "digest": digest, "size": len(blob)}
    manifest = {"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": []}
    write(region, "PUT", f"/v2/{repository}/manifests/latest", json.dumps(manifest).encode(), MANIFEST)
    return digest


def load() -> None:
    """Pushes to each region, and pulls the image from all."""
    for source in HOSTS:
        digest = push(source, "team/app")
        for region in HOSTS:
            for path in ("manifests/latest", f"blobs/{digest}"):
                assert request(region, "GET", f"/v2/team/app/{path}") == 200
