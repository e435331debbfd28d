"""Builds images and invented advisory databases, and pushes them."""

import base64
import gzip
import hashlib
import io
import json
import sqlite3
import tarfile
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from local_cluster import DEADLINE_S, cli, run

Json = dict[str, Any]
Files = Mapping[str, str | bytes]
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
INDEX = "application/vnd.oci.image.index.v1+json"
CONFIG = "application/vnd.oci.image.config.v1+json"
LAYER = "application/vnd.oci.image.layer.v1.tar+gzip"
DATABASE = "tools/trivy-db:2"
# An invented release never reaches its end of life.
ALPINE = {"etc/alpine-release": "3.90.0\n", "etc/os-release": "ID=alpine\nVERSION_ID=3.90.0\n"}
# Each advisory's source, package and affected versions.
ADVISORIES: dict[str, tuple[str, str, Json]] = {
    "CVE-2099-0001": ("alpine 3.90", "demo", {"FixedVersion": "1.1-r0"}),
    "CVE-2099-0002": ("npm::test", "demo-js", {"VulnerableVersions": ["<2.0.0"], "PatchedVersions": ["2.0.0"]}),
    "CVE-2099-0003": ("alpine 3.90", "demo", {"FixedVersion": "1.2-r0"}),
    "CVE-2099-0004": ("maven::test", "org.demo:lib", {"VulnerableVersions": ["<2.0"]}),
    "CVE-2099-0011": ("alpine 3.10", "unused", {"FixedVersion": "1.1-r0"}),
    "CVE-2099-0012": ("debian 90", "unused", {"FixedVersion": "1.1"}),
    "CVE-2099-0013": ("pip::test", "unused", {"VulnerableVersions": ["<2.0.0"]}),
    "CVE-2099-0005": ("npm::test", "unused", {"VulnerableVersions": ["<2.0.0"]}),
}
OFFLINE = "disable-telemetry skip-version-check offline-scan skip-db-update skip-java-db-update skip-vex-repo-update"
secrets: dict[str, str] = {}


@dataclass(frozen=True)
class Artifact:
    manifest: bytes
    blobs: Sequence[bytes] = ()

    @property
    def digest(self) -> str:
        return digest(self.manifest)

    @property
    def descriptor(self) -> Json:
        return descriptor(json.loads(self.manifest)["mediaType"], self.manifest)


def digest(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


def descriptor(media_type: str, content: bytes) -> Json:
    return {"mediaType": media_type, "digest": digest(content), "size": len(content)}


def tar(files: Files) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, text in files.items():
            content = text.encode() if isinstance(text, str) else text
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def artifact(config_type: str, config: bytes, layer_type: str, layer: bytes, **fields: Json) -> Artifact:
    manifest = {
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": descriptor(config_type, config),
        "layers": [descriptor(layer_type, layer)],
    }
    return Artifact(json.dumps(manifest | fields).encode(), [config, layer])


def image_of_layer(content: bytes, architecture: str = "amd64") -> Artifact:
    config = {"architecture": architecture, "os": "linux", "rootfs": {"type": "layers", "diff_ids": [digest(content)]}}
    return artifact(CONFIG, json.dumps(config).encode(), LAYER, gzip.compress(content, 1, mtime=0))


def image(files: Files, architecture: str = "amd64") -> Artifact:
    return image_of_layer(tar(files), architecture)


def index(children: Mapping[str, Artifact]) -> Artifact:
    entries = [
        child.descriptor | {"platform": {"os": "linux", "architecture": architecture}}
        for architecture, child in children.items()
    ]
    return Artifact(json.dumps({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries}).encode())


def apk(version: str = "1.0-r0") -> dict[str, str]:
    return {"lib/apk/db/installed": f"P:libdemo\nV:{version}\nA:x86_64\no:demo\n\n"}


def npm(version: str = "1.0.0") -> dict[str, str]:
    return {"app/node_modules/demo-js/package.json": json.dumps({"name": "demo-js", "version": version})}


def advisory_file(ids: Sequence[str]) -> bytes:
    entries = []
    for name in ids:
        source, package, versions = ADVISORIES[name]
        entries.append([source, package, name, json.dumps(versions)])
        entries.append(["vulnerability", name, json.dumps({"Severity": "CRITICAL", "Title": "<b>\x1b[2J"})])
    return bolt_file(entries)


def bolt_file(entries: Sequence[Sequence[str]]) -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        run("advisories", f"{folder}/trivy.db", stdin=json.dumps(entries))
        return Path(folder, "trivy.db").read_bytes()


def metadata(version: int, age: timedelta = timedelta()) -> str:
    built = datetime.now(UTC) - age
    return json.dumps({"Version": version, "UpdatedAt": built.isoformat(), "NextUpdate": built.isoformat()})


def packed_database(kind: str, files: Files) -> Artifact:
    layer_type = f"application/vnd.aquasec.trivy.{kind}.layer.v1.tar+gzip"
    return artifact("application/vnd.aquasec.trivy.config.v1+json", b"{}", layer_type, gzip.compress(tar(files)))


def database(content: bytes, age: timedelta = timedelta()) -> Artifact:
    return packed_database("db", {"trivy.db": content, "metadata.json": metadata(2, age)})


def java_database(jar: bytes = b"") -> Artifact:
    """Identifies `jar` as org.demo:lib 1.0."""
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("create table artifacts(id, group_id, artifact_id)")
        connection.execute("create table indices(artifact_id, version, sha1, archive_type)")
        connection.execute("insert into artifacts values(1, 'org.demo', 'lib')")
        connection.execute("insert into indices values(1, '1.0', ?, 'jar')", [hashlib.sha1(jar).digest()])
        connection.commit()
        return packed_database("javadb", {"trivy-java.db": connection.serialize(), "metadata.json": metadata(1)})


def install_database(folder: str, content: Artifact) -> None:
    """Unpacks a database for `trivy_image`. `folder` is db or java-db."""
    Path("cache", folder).mkdir(parents=True, exist_ok=True)
    Path("cache/archive").write_bytes(content.blobs[1])
    run("tar", "-xf", "cache/archive", "-C", f"cache/{folder}")


def trivy_image(name: str, *flags: str) -> str:
    """The JSON report of `trivy image` for an image on the first node."""
    options = ["--cache-dir=cache", "--cache-backend=memory", "--image-src=remote", "--scanners=vuln", "--format=json"]
    options += [f"--{flag}" for flag in OFFLINE.split()]
    login = ("--username=ci", f"--password={secrets['ci']}")
    return run("trivy", "image", *options, *flags, *login, f"127.0.0.1:5000/{name}").stdout


def create_robot(name: str, permissions: str, prefix: str) -> None:
    secrets[name] = cli(f"robot create {name}").stdout.strip()
    Path(f"{name}.secret").write_text(secrets[name])
    cli(f"grant {name} {permissions} '{prefix}'")


def send(
    method: str, path: str, body: bytes = b"", media_type: str = "", node: int = 1, account: str = "ci"
) -> tuple[int, bytes]:
    """Sends a request to the node on 127.0.0.NODE."""
    login = base64.b64encode(f"{account}:{secrets[account]}".encode()).decode()
    headers = {"Authorization": f"Basic {login}"} | ({"Content-Type": media_type} if media_type else {})
    with closing(HTTPConnection(f"127.0.0.{node}", 5000, timeout=DEADLINE_S)) as connection:
        connection.request(method, path, body or None, headers)
        response = connection.getresponse()
        return response.status, response.read()


def push(name: str, content: Artifact, node: int = 1) -> None:
    """`name` is REPOSITORY:TAG, or REPOSITORY to push by digest."""
    repository, _, tag = name.partition(":")
    for blob in content.blobs:
        path = f"/v2/{repository}/blobs/uploads/?digest={digest(blob)}"
        status, body = send("POST", path, blob, "application/octet-stream", node)
        assert status == 201, body
    path = f"/v2/{repository}/manifests/{tag or content.digest}"
    status, body = send("PUT", path, content.manifest, content.descriptor["mediaType"], node)
    assert status == 201, body
