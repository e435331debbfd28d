"""Commands and polling for the Python suites. Also nodes and a runner, for those in their own network and PID namespaces."""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
PROGRAMS = Path(os.environ.get("LONGSHORE_TEST_PROGRAMS", TARGET / "debug")).resolve()
DEADLINE_S = 180
POLL_INTERVAL_S = 0.2
Check = Callable[[], None]
processes: dict[str, subprocess.Popen[bytes]] = {}


class CommandFailed(AssertionError):
    pass


def run(*command: str | Path, code: int | None = 0, stdin: str = "") -> subprocess.CompletedProcess[str]:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    if code not in (None, done.returncode):
        error = CommandFailed(f"exit code {done.returncode}\n{done.stdout}{done.stderr}")
        # Not in the message, where a test that looks for a word in the output would match the arguments.
        error.add_note(shlex.join(map(str, command)))
        raise error
    return done


def output(*command: str | Path, stdin: str = "") -> str:
    return run(*command, stdin=stdin).stdout


def cli(arguments: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    return run("cluster-cli", *shlex.split(arguments), code=code)


def start(name: str, *command: str) -> None:
    with open(f"{name}.log", "ab") as log:
        processes[name] = subprocess.Popen(command, stdout=log, stderr=log)


def stop(name: str) -> None:
    process = processes.pop(name)
    process.terminate()
    process.wait(DEADLINE_S)


def until(what: str, condition: Callable[[], object]) -> None:
    deadline, last = time.monotonic() + DEADLINE_S, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (AssertionError, OSError) as error:
            last = error
        time.sleep(POLL_INTERVAL_S)
    raise AssertionError(f"timed out: {what}") from last


def start_node(region: str) -> None:
    start(region, "longshore-node", "--config", f"{region}.toml")


def add_region(number: int, region: str, config: str, flags: str = "") -> None:
    """Starts a node on 127.0.0.NUMBER. Number 1 initializes the cluster, and the others join it."""
    host = f"127.0.0.{number}"
    Path(f"{region}.toml").write_text(f"""
        http.listen = "{host}:5000"
        peer.listen = "{host}:7000"
        metrics.listen = "{host}:5100"
        storage = {{ data = "{Path.cwd() / region}", reserve_bytes = "64MiB" }}
        shutdown = {{ lame_duck = "0s", resolvers_max = "0s" }}
        {config}
    """)
    start_node(region)
    command = "init"
    if number > 1:
        command = "join 127.0.0.1:7000 --token " + json.loads(cli("token create --join --json").stdout)["token"]
    until(region, lambda: cli(f"{command} --node {host}:7000 --region {region} {flags}"))


def main(checks: Iterable[tuple[str, Check]]) -> None:
    """Runs the checks in a temporary directory, which is kept only if one fails."""
    assert os.getpid() == 1, "start this with the suite's run script"
    folder, path = tempfile.mkdtemp(prefix="longshore-checks-"), os.environ["PATH"]
    os.chdir(folder)
    # No tool may see the caller's credentials, proxies or node settings.
    os.environ.clear()
    os.environ.update(PATH=f"{PROGRAMS}:{path}:/usr/sbin", HOME=folder, LONGSHORE_ENDPOINTS="127.0.0.1:7000")
    passed = failed = 0
    for label, check in checks:
        started = time.monotonic()
        try:
            check()
            passed += 1
            print(f"ok      {label}: {check.__name__} ({time.monotonic() - started:.0f} s)", flush=True)
        except Exception:  # noqa: BLE001 - one failure must not hide the other results
            failed += 1
            print(f"FAILED  {label}: {check.__name__}\n{traceback.format_exc()}", flush=True)
    for process in processes.values():
        process.kill()
        process.wait()
    if failed:
        print(f"the logs are in {folder}")
    else:
        shutil.rmtree(folder)
    print(f"{passed} passed, {failed} failed")
    sys.exit(1 if failed else 0)
