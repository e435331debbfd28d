"""Generates a small image for each distribution and language that Trivy scans, and advisories for their packages."""

import gzip
import io
import json
import sqlite3
import struct
import tarfile
import zipfile
import zlib
from contextlib import closing

from artifacts import (
    CONFIG,
    LAYER,
    MANIFEST,
    Artifact,
    Files,
    Json,
    apk,
    descriptor,
    digest,
    npm,
)

# The buckets that have an advisory for the system package `libdemo`, whose source is `demo`.
DISTRIBUTIONS = (
    "alpine 3.90,alpine edge,wolfi,chainguard,minimos,debian 12,ubuntu 24.04,ubuntu 16.04-ESM,echo,alma 9,rocky 9,"
    "Oracle Linux 9,amazon linux 2023,Azure Linux 3.0,CBL-Mariner 2.0,Photon OS 5.0,SUSE Linux Enterprise 15.6,"
    "SUSE Linux Enterprise Micro 5.5,openSUSE Leap 15.6,openSUSE Tumbleweed,ubuntu 20.04,ubuntu 90.04"
)
LIBRARIES = {
    "bitnami": "demo",
    "cargo": "demo",
    "composer": "team/demo",
    "go": "example.test/demo",
    "julia": "demo",
    "maven": "org.demo:lib",
    "npm": "demo-js",
    "nuget": "demo",
    "pip": "demo-py",
    "rubygems": "demo",
}
RPM_STRING = 6


def entries(prefix: str) -> list[list[str]]:
    """Entries for the `advisories` program. Each source has its own id, so that a match in the wrong one shows."""
    rows = [
        ["Red Hat CPE", "repository", "rhel-7-server-rpms", "[1]"],
        ["Red Hat CPE", "repository", "invented-rpms", "[1]"],
    ]

    def add(source: str, package: str, advisory: Json) -> None:
        name = f"{prefix}-{len(rows)}"
        rows.append([source, package, name, json.dumps(advisory)])
        rows.append(["vulnerability", name, json.dumps({"Severity": "HIGH", "VendorSeverity": {"nvd": 2}})])

    for source in DISTRIBUTIONS.split(","):
        for package in ("demo", "libdemo"):
            add(source, package, {"FixedVersion": "2.0-r0"})
    add("alma 9", "tools:1::libdemo", {"FixedVersion": "3.0-1"})
    add("root.io debian 12", "demo", {"VulnerableVersions": ["<3.0"], "PatchedVersions": ["3.0"]})
    add("Red Hat", "libdemo", {"Entries": [{"FixedVersion": "2.0-1", "Affected": [1], "Cves": [{"Severity": 4}]}]})
    for ecosystem, package in LIBRARIES.items():
        add(f"{ecosystem}::test", package, {"VulnerableVersions": ["<2.0.0"]})
    return rows


def layered(*layers: Files) -> Artifact:
    """An image whose files are all executable, because Trivy reads no other binaries."""
    archives = []
    for files in layers:
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as archive:
            for name, text in files.items():
                content = text.encode() if isinstance(text, str) else text
                entry = tarfile.TarInfo(name)
                entry.size = len(content)
                entry.mode = 0o755
                archive.addfile(entry, io.BytesIO(content))
        archives.append(buffer.getvalue())
    rootfs = {"type": "layers", "diff_ids": [digest(content) for content in archives]}
    config = json.dumps({"architecture": "amd64", "os": "linux", "rootfs": rootfs}).encode()
    blobs = [gzip.compress(content, mtime=0) for content in archives]
    parts = {"config": descriptor(CONFIG, config), "layers": [descriptor(LAYER, blob) for blob in blobs]}
    return Artifact(json.dumps({"schemaVersion": 2, "mediaType": MANIFEST} | parts).encode(), [config, *blobs])


def release(name: str, version: str) -> Files:
    return {"etc/os-release": f"ID={name}\nVERSION_ID={version}\n"}


def repositories(branch: str) -> Files:
    return {"etc/apk/repositories": f"https://mirror.test/alpine/{branch}/main\n"}


def deb(version: str = "1.0-1", maintainer: str = "Team <team@example.test>") -> Files:
    fields = f"Source: demo\nVersion: {version}\nArchitecture: amd64\nMaintainer: {maintainer}\n"
    return {"var/lib/dpkg/status": f"Package: libdemo\nStatus: install ok installed\n{fields}\n"}


def rpm(vendor: str, module: str = "") -> Files:
    # The name, version, release, vendor, architecture, source package and modularity label.
    tags = {1000: "libdemo", 1001: "1.0", 1002: "1", 1011: vendor, 1022: "x86_64", 1044: "demo-1.0-1.src.rpm"}
    tags |= {5096: module} if module else {}
    index = data = b""
    for tag, value in tags.items():
        index += struct.pack(">4I", tag, RPM_STRING, len(data), 1)
        data += value.encode() + b"\0"
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("create table Packages(blob)")
        connection.execute("insert into Packages values(?)", [struct.pack(">2I", len(tags), len(data)) + index + data])
        connection.commit()
        return {"var/lib/rpm/rpmdb.sqlite": connection.serialize()}


def jar(files: Files) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, content in files.items():
            archive.writestr(zipfile.ZipInfo(name), content)
    return buffer.getvalue()


def elf(section: str, content: bytes) -> bytes:
    """A 64-bit ELF file with one section, which is also its only segment."""
    names = f"\0{section}\0".encode()
    start = 320
    header = struct.pack("<16s2HI3QI6H", b"\x7fELF\2\1\1", 2, 62, 1, 0, 64, 120, 0, 64, 56, 1, 64, 3, 2)
    segment = struct.pack("<2I6Q", 1, 6, start, start, start, len(content), len(content), 16)
    data = struct.pack("<2I4Q24x", 1, 1, 3, start, start, len(content))
    strings = struct.pack("<2I4Q24x", 0, 3, 0, 0, start + len(content), len(names))
    return (header + segment + bytes(64) + data + strings).ljust(start, b"\0") + content + names


def go_binary() -> bytes:
    modules = bytes(16) + b"mod\texample.test/app\tv1.0.0\t\ndep\texample.test/demo\tv1.0.0\t\n" + bytes(16)
    texts = b"".join(bytes([len(text)]) + text for text in (b"go1.22.0", modules))
    return elf(".go.buildinfo", b"\xff Go buildinf:\x08\x02".ljust(32, b"\0") + texts)


def rust_binary() -> bytes:
    packages = [{"name": "demo", "version": "1.0.0", "source": "registry"}]
    return elf(".dep-v0", zlib.compress(json.dumps({"packages": packages}).encode()))


def sbom(purl: str) -> str:
    component = {"bom-ref": purl, "type": "library", "name": "demo", "version": "1.0.0", "purl": purl}
    return json.dumps({"bomFormat": "CycloneDX", "specVersion": "1.6", "components": [component]})


ALPINE = release("alpine", "3.90.0")
DEBIAN = {"etc/debian_version": "12.5\n"}
UBUNTU = "DISTRIB_ID=Ubuntu\nDISTRIB_RELEASE={}\n"
ESM = {"var/lib/ubuntu-advantage/status.json": '{"services": [{"name": "esm-infra", "status": "enabled"}]}'}
CONTENT_SETS = {"root/buildinfo/content_manifests/base.json": '{"content_sets": ["invented-rpms"]}'}
MAVEN_JAR = jar({"META-INF/maven/org.demo/lib/pom.properties": "groupId=org.demo\nartifactId=lib\nversion=1.0\n"})
# Only a Java database with its checksum identifies it.
BARE_JAR = jar({"Demo.class": ""})
GEMSPEC = 'Gem::Specification.new do |s|\n  s.name = "demo".freeze\n  s.version = "1.0.0"\nend\n'
JULIA = 'manifest_format = "2.0"\n[[deps.demo]]\nuuid = "1"\nversion = "1.0.0"\n'

VULNERABLE = {
    "alpine": layered(ALPINE, apk()),
    "alpine-edge-line": layered(ALPINE, repositories("v3.90"), apk(), repositories("edge")),
    "alpine-edge-line-replaced": layered(ALPINE, repositories("edge"), apk(), repositories("v3.90")),
    "alpine-without-release": layered(repositories("v3.90"), apk()),
    "wolfi": layered(release("wolfi", "20230201"), apk()),
    "chainguard": layered(release("chainguard", "20230214"), apk()),
    "minimos": layered(release("minimos", "20241031"), apk()),
    "debian": layered(DEBIAN, deb()),
    "debian-root-io": layered(DEBIAN, deb("1.0-1.root.io.1")),
    "ubuntu": layered({"etc/lsb-release": UBUNTU.format("24.04")}, deb()),
    "ubuntu-esm": layered({"etc/lsb-release": UBUNTU.format("16.04")}, ESM, deb()),
    "echo": layered(release("echo", "1"), deb()),
    "red-hat": layered(release("rhel", "9.4"), CONTENT_SETS, rpm("Red Hat")),
    "centos": layered(release("centos", "7"), rpm("CentOS")),
    "alma-module": layered(release("almalinux", "9.4"), rpm("AlmaLinux", "tools:1:2:a")),
    "rocky": layered(release("rocky", "9.4"), rpm("Rocky")),
    "oracle": layered(release("ol", "9.4"), rpm("Oracle America")),
    "amazon": layered({"usr/lib/system-release": "Amazon Linux release 2023 (Amazon Linux)\n"}, rpm("Amazon Linux")),
    "azure": layered(release("azurelinux", "3.0"), rpm("Microsoft Corporation")),
    "mariner": layered(release("mariner", "2.0"), rpm("Microsoft Corporation")),
    "photon": layered(release("photon", "5.0"), rpm("VMware")),
    "sles": layered(release("sles", "15.6"), rpm("SUSE")),
    "sle-micro": layered(release("sle-micro", "5.5"), rpm("SUSE")),
    "leap": layered(release("opensuse-leap", "15.6"), rpm("openSUSE")),
    "tumbleweed": layered(release("opensuse-tumbleweed", "20250101"), rpm("openSUSE")),
    "node-on-fedora": layered(release("fedora", "40"), rpm("Fedora Project"), npm()),
    "python": layered({"lib/Demo_Py-1.0.dist-info/METADATA": "Name: Demo_Py\nVersion: 1.0\n"}),
    "ruby": layered({"gems/specifications/demo-1.0.0.gemspec": GEMSPEC}),
    "php": layered({"vendor/composer/installed.json": '{"packages": [{"name": "team/demo", "version": "1.0.0"}]}'}),
    "dotnet": layered({"app/app.deps.json": '{"libraries": {"demo/1.0.0": {"type": "package"}}}'}),
    "java": layered({"app.war": jar({"WEB-INF/lib/lib-1.0.jar": MAVEN_JAR})}),
    "go": layered({"app": go_binary()}),
    "rust": layered({"app": rust_binary()}),
    "julia": layered({"app/Manifest.toml": JULIA, "app/Project.toml": '[deps]\ndemo = "1"\n'}),
    "bitnami-sbom": layered({"opt/demo.cdx.json": sbom("pkg:bitnami/demo@1.0.0")}),
}
# Each has a package that an advisory names, but Trivy reports nothing.
UNAFFECTED = {
    "vendor-deb": layered(DEBIAN, deb(maintainer="Docker <support@docker.com>")),
    "vendor-rpm": layered(release("rocky", "9.4"), rpm("A vendor")),
    "upgraded-and-deleted": layered(ALPINE, apk(), npm(), apk("2.0-r0"), {".wh.app": ""}),
}
