"""A rootless Docker engine that has Longshore's image."""

import functools
import os
from pathlib import Path

import images
from local_cluster import output
from sandbox import RUNTIME, spawn, wait_for_daemons, write

SOCKET = Path("/run/docker.sock")
os.environ["DOCKER_HOST"] = f"unix://{SOCKET}"


def docker(*arguments: str | Path, stdin: str = "") -> str:
    return output("docker", *arguments, stdin=stdin)


def load(archive: Path) -> None:
    docker("load", "--input", archive)
    archive.unlink()


@functools.cache
def start() -> None:
    config = write("daemon.json", '{"deprecated-key-path": "/var/lib/docker-key.json"}')
    spawn(
        *("dockerd", "--rootless", "--host", os.environ["DOCKER_HOST"], "--config-file", config),
        *("--data-root=/var/lib/docker", "--exec-root=/run/docker", "--pidfile=/run/docker.pid"),
        f"--userland-proxy-path={RUNTIME}/usr/sbin/docker-proxy",
        XDG_RUNTIME_DIR="/run",
    )
    wait_for_daemons("Docker answers", lambda: SOCKET.exists() and docker("version"))
    load(images.longshore())


def container_logs() -> str:
    names = docker("ps", "--all", "--format={{.Names}}").split()
    return "".join(f"--- {name}\n" + output("sh", "-c", 'docker logs --tail=30 "$0" 2>&1', name) for name in names)
