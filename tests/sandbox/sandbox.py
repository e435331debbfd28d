"""Prepares the sandbox's mounts and network, and runs the tests."""

import os
import socket
import subprocess
import sys
import tempfile
import unittest
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path

import local_cluster
from isolate import ID_MAP
from local_cluster import run, until

assert Path("/proc/self/uid_map").read_text().split() == ID_MAP.split(), "start this through tests/sandbox/enter"

WORK = Path.home()
TOOLS = WORK / "tools"
RUNTIME = WORK / "runtime"
PROGRAMS = WORK / "programs"
BRIDGE = "bridge0"
GATEWAY = "10.99.0.1"

# Longer than the five minutes of `helm --wait`.
local_cluster.DEADLINE_S = 330
# Most polls start kubectl or docker, which is expensive.
local_cluster.POLL_INTERVAL_S = 1

_hosts = {"localhost": "127.0.0.1"}
_daemons: dict[str, subprocess.Popen[bytes]] = {}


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


def write(name: str, text: str) -> Path:
    path = WORK / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def add_host(name: str, address: str) -> None:
    _hosts[name] = address
    write("hosts", "".join(f"{address} {name}\n" for name, address in _hosts.items()))


def spawn(program: str | Path, *arguments: str | Path, **environment: str) -> None:
    """Starts a daemon that runs until the sandbox ends."""
    name = Path(program).name
    assert name not in _daemons, f"an earlier test failed while it started {name}"
    with (WORK / f"{name}.log").open("w") as log:
        _daemons[name] = subprocess.Popen([program, *arguments], stdout=log, stderr=log, env=os.environ | environment)


def wait_for_daemons(what: str, condition: Callable[[], object]) -> None:
    def exited() -> list[str]:
        return [name for name, daemon in _daemons.items() if daemon.poll() is not None]

    until(what, lambda: exited() or condition())
    assert not exited(), f"these daemons exited: {exited()}"


class Result(unittest.TextTestResult):
    """Prints a failed test's `diagnostics()`, before its cleanup removes the containers."""

    def addError(self, test, error) -> None:
        self.addFailure(test, error)

    def addFailure(self, test, error) -> None:
        super().addFailure(test, error)
        print(self.failures[-1][1])
        try:
            print(getattr(test, "diagnostics", str)())
        except (AssertionError, AttributeError, subprocess.TimeoutExpired) as problem:
            print(f"no diagnostics: {problem}")


class Runner(unittest.TextTestRunner):
    resultclass = Result


def main() -> None:
    socket.sethostname("sandbox")
    add_host("sandbox", GATEWAY)
    run("mount", "--bind", WORK / "hosts", "/etc/hosts")
    resolver = Path("/etc/resolv.conf").resolve()
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    # With systemd-resolved, the file is a link into /run.
    if not resolver.exists():
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    run("mount", "--bind", write("resolv.conf", f"nameserver {GATEWAY}\n"), resolver)
    for directory in ("/var/lib", "/var/log", "/var/tmp"):
        run("mount", "--bind", new_directory(), directory)
    run("mount", "--make-rshared", "/")
    os.environ["TMPDIR"] = "/var/tmp"
    run("ip", "link", "set", "lo", "up")
    # Without a fixed MAC address, the bridge changes it whenever a port is added.
    run("ip", "link", "add", BRIDGE, "up", "address", "02:00:00:00:00:01", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/24", "dev", BRIDGE)

    result = unittest.main(module=None, exit=False, verbosity=2, testRunner=Runner).result
    failed = len({getattr(test, "test_case", test).id() for test, _ in result.failures + result.errors})
    for log in sorted(WORK.glob("*.log")) if failed else []:
        print(f"--- {log.name}", *(line[:500] for line in log.read_text().splitlines()[-8:]), sep="\n")
    print(f"{max(result.testsRun - failed, 0)} passed, {failed} failed")
    sys.exit(1 if failed or result.testsRun == 0 else 0)
