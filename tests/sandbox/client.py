"""Pushes and pulls a random image with skopeo. Nothing is retried, so one failed request fails the test."""

import gzip
import hashlib
import json
import os

from local_cluster import run
from sandbox import new_directory

COPY = ["skopeo", "--insecure-policy", "copy", "--preserve-digests", "--retry-times=0"]


def push(registry: str, credentials: str, name: str = "app:1") -> str:
    """Returns the manifest."""
    directory = new_directory()

    def add_blob(kind: str, data: bytes) -> dict[str, object]:
        digest = hashlib.sha256(data).hexdigest()
        (directory / digest).write_bytes(data)
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(data)}

    config = add_blob("config.v1+json", b'{"os": "linux", "architecture": "amd64"}')
    layer = add_blob("layer.v1.tar+gzip", gzip.compress(os.urandom(1 << 16)))
    manifest = json.dumps({"schemaVersion": 2, "config": config, "layers": [layer]})
    (directory / "manifest.json").write_text(manifest)
    destination = f"docker://{registry}/{name}"
    run(*COPY, "--dest-tls-verify=false", "--dest-creds", credentials, f"dir:{directory}", destination)
    return manifest


def pull(registry: str, credentials: str, name: str = "app:1") -> str:
    """Returns the manifest, after skopeo has verified every blob."""
    directory = new_directory()
    run(*COPY, "--src-tls-verify=false", "--src-creds", credentials, f"docker://{registry}/{name}", f"dir:{directory}")
    return (directory / "manifest.json").read_text()
