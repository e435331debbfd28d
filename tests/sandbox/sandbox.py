"""Stands in for a container engine: each container is a process with its own address, user and read-only root."""

import itertools
import os
import shutil
import subprocess
import sys
import tempfile
import unittest
import urllib.error
import urllib.request
from pathlib import Path

from local_cluster import output, run

WORK = Path.home()
TOOLS = Path(os.environ["TOOLS"])
GATEWAY = "10.99.0.1"
# The files of an image, by their path in the container.
LONGSHORE_IMAGE = {f"/usr/bin/{name}": WORK / name for name in ("longshore-node", "cluster-cli")}

_numbers = itertools.count(2)
_hosts = {"localhost": "127.0.0.1"}


def http_get(url: str) -> tuple[int, str]:
    try:
        response = urllib.request.urlopen(url, timeout=10)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


def new_directory(mode: int = 0o755) -> Path:
    path = Path(tempfile.mkdtemp(dir=WORK))
    path.chmod(mode)
    return path


def add_host(name: str, address: str) -> None:
    _hosts[name] = address
    (WORK / "hosts").write_text("".join(f"{address} {name}\n" for name, address in _hosts.items()))


class Container:
    def __init__(self, image: dict[str, Path], user: str, environment: dict[str, str], capabilities: list[str]) -> None:
        number = next(_numbers)
        self.address = f"10.99.0.{number}"
        self.root = new_directory()
        self._log = WORK / f"container-{number}.log"
        self._network = network = f"container{number}"
        run("ip", "netns", "add", network)
        run("ip", "link", "add", network, "up", "master", "bridge0", "type", "veth", "peer", "eth0", "netns", network)
        commands = f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\n"
        run("ip", "-netns", network, "-batch", "-", stdin=commands)
        # Debug builds are linked dynamically.
        shared = ["/lib", "/lib64", "/usr/lib", "/proc", "/dev/null", "/dev/urandom", "/etc/hosts", "/etc/ssl/certs"]
        self._mounts = [(Path(path), path, True) for path in shared if Path(path).exists()]
        self._mounts += [(source, target, True) for target, source in image.items()]
        # chroot(8) needs the first three, and a user other than root loses all of them.
        kept = ",+".join(["-all", "sys_chroot", "setuid", "setgid", *map(str.lower, capabilities)])
        self._prefix = [
            *("nsenter", f"--net=/run/netns/{network}", "setpriv", "--no-new-privs", f"--bounding-set={kept}"),
            *("env", "-i", "PATH=/usr/bin:/bin", *(f"{name}={value}" for name, value in environment.items())),
            *("/usr/sbin/chroot", f"--userspec={user}", str(self.root)),
        ]

    def mount(self, source: Path, target: str, read_only: bool = False) -> None:
        self._mounts.append((source, target, read_only))

    def start(self, command: list[str]) -> None:
        for source, target, _ in self._mounts:
            point = self.root / target.lstrip("/")
            (point if source.is_dir() else point.parent).mkdir(parents=True, exist_ok=True)
            point.touch()
        for source, target, read_only in [(self.root, "/", True), *self._mounts]:
            run("mount", "--bind", "-o", "ro" if read_only else "rw", source, self.root / target.lstrip("/"))
        with self._log.open("w") as log:
            self._process = subprocess.Popen(self._prefix + command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def cli(self, *arguments: str, stdin: str = "") -> str:
        return output(*self._prefix, "cluster-cli", *arguments, stdin=stdin)

    def log(self) -> str:
        return self._log.read_text()

    def wait(self, seconds: int = 180) -> str:
        """Requires exit code 0, and returns the output."""
        assert self._process.wait(seconds) == 0, self.log()
        return self.log()

    def stop(self, grace_seconds: int) -> None:
        self._process.terminate()
        self.wait(grace_seconds)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


def main() -> None:
    assert os.getpid() == 1, "start this through tests/sandbox/enter"
    os.umask(0o022)
    for directory in (WORK, "/run"):
        run("mount", "-t", "tmpfs", "tmpfs", directory)
    for program in LONGSHORE_IMAGE.values():
        shutil.copyfile(Path(os.environ["PROGRAMS"]) / program.name, program)
        program.chmod(0o755)
    add_host("gateway", GATEWAY)
    run("mount", "--bind", WORK / "hosts", "/etc/hosts")
    # Without a fixed MAC address, the bridge changes it whenever a port is added.
    run("ip", "link", "add", "bridge0", "up", "address", "02:00:00:00:00:01", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/24", "dev", "bridge0")

    result = unittest.main(module=None, exit=False, verbosity=2).result
    failed = len({getattr(test, "test_case", test).id() for test, _ in result.failures + result.errors})
    for log in sorted(WORK.glob("*.log")) if failed else []:
        print(f"--- {log.name}", *log.read_text().splitlines()[-8:], sep="\n")
    print(f"{max(result.testsRun - failed, 0)} passed, {failed} failed")
    sys.exit(1 if failed or result.testsRun == 0 else 0)
