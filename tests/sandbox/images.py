"""Assembles images from local programs, in the format of `docker save`. Layers are not compressed, to save CPU time."""

import hashlib
import json
import re
import shutil
import tarfile
import tomllib
from pathlib import Path
from typing import Any

from local_cluster import output, run
from sandbox import PROGRAMS, RUNTIME, WORK, new_directory

VERSION = tomllib.loads(Path("Cargo.toml").read_text())["workspace"]["package"]["version"]
LONGSHORE = f"images.example.com/longshore:{VERSION}"
ARCHITECTURE = output("dpkg", "--print-architecture").strip()


def copy(source: str | Path, root: Path, path: str) -> None:
    run("install", "-D", source, f"{root}{path}")


def add_libraries(root: Path, program: Path) -> None:
    for library in re.findall(r"(/\S+) \(0x", run("ldd", program, code=None).stdout):
        copy(library, root, library)


def save(name: str, config: Path, layer: Path) -> Path:
    directory = new_directory()
    manifest = directory / "manifest.json"
    manifest.write_text(json.dumps([{"Config": config.name, "RepoTags": [name], "Layers": [layer.name]}]))
    with tarfile.open(directory / "image.tar", "w", copybufsize=1 << 20) as archive:
        for file in (manifest, config, layer):
            archive.add(file, file.name)
    return directory / "image.tar"


def assemble(name: str, root: Path, settings: dict[str, Any]) -> Path:
    """Consumes `root`. The layer lists its directories, which Docker would otherwise create with mode 600."""
    layer = root / "layer.tar"
    names = [path.name for path in root.iterdir()]
    run("tar", "--create", "--numeric-owner", "--blocking-factor=512", "--file", layer, "--directory", root, *names)
    with layer.open("rb") as file:
        rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"]}
    config = root / "config.json"
    config.write_text(json.dumps({"os": "linux", "architecture": ARCHITECTURE, "config": settings, "rootfs": rootfs}))
    archive = save(name, config, layer)
    shutil.rmtree(root)
    return archive


def longshore_from(programs: Path, name: str) -> Path:
    """Has the files and settings of a release's image, with this machine's libraries."""
    root = new_directory()
    run("config/container/make-root", programs, "/dev/null", root)
    shutil.chown(root / "var/lib/longshore", 65532, 65532)
    config = output(
        *("env", "SOURCE_DATE_EPOCH=0", "SOURCE_COMMIT=unknown", "jq", "-nf", "config/container/image-config.jq"),
        *("--arg", "architecture", ARCHITECTURE, "--arg", "version", VERSION, "--arg", "diff_id", ""),
    )
    return assemble(name, root, json.loads(config)["config"])


def longshore() -> Path:
    """The image in $LONGSHORE_TEST_IMAGE, or else one with the programs under test."""
    layout = WORK / "image"
    if not layout.exists():
        return longshore_from(PROGRAMS, LONGSHORE)

    def blob(descriptor: dict[str, str]) -> Path:
        return layout / "blobs" / descriptor["digest"].replace(":", "/")

    [index] = json.loads((layout / "index.json").read_text())["manifests"]
    platforms = json.loads(blob(index).read_text())["manifests"]
    [descriptor] = [each for each in platforms if each["platform"]["architecture"] == ARCHITECTURE]
    manifest = json.loads(blob(descriptor).read_text())
    [layer] = manifest["layers"]
    return save(LONGSHORE, blob(manifest["config"]), blob(layer))


def busybox(name: str, *command: str) -> Path:
    root = new_directory()
    copy(RUNTIME / "bin/busybox", root, "/bin/busybox")
    for applet in set(output(RUNTIME / "bin/busybox", "--list").split()) - {"busybox"}:
        (root / "bin" / applet).symlink_to("busybox")
    return assemble(name, root, {"Cmd": command, "Env": ["PATH=/bin"]})


def prometheus(name: str) -> Path:
    root = new_directory()
    copy(RUNTIME / "usr/bin/prometheus", root, "/bin/prometheus")
    add_libraries(root, root / "bin/prometheus")
    run("install", "--directory", "--owner=65534", root / "prometheus")
    return assemble(name, root, {"Entrypoint": ["/bin/prometheus"], "User": "65534:65534", "WorkingDir": "/prometheus"})
