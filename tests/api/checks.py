"""Fills a node with data, and runs all default checks of Schemathesis against it as each kind of caller."""

import argparse
import base64
import hashlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.request import Request, urlopen

from local_cluster import (
    DEADLINE_S,
    ROOT,
    Check,
    add_region,
    cli,
    main,
    processes,
    run,
    stop,
    until,
)

ORIGIN = "http://127.0.0.1:5000"
PASSWORD = "only-for-this-test"
REMOTE = "http://127.0.0.1:9000 --allow-http --allow-network 127.0.0.1 --skip-checks"
OCI = "application/vnd.oci.image"
# No generated request will guess the operator's name, and so delete the account in use.
ACCOUNTS = {"anonymous": None, "tenant": "payments-dev", "operator": "operator-5f0c81"}


def send(method: str, path: str, body: bytes | None = None, media_type: str = "application/octet-stream") -> int:
    login = base64.b64encode(f"{ACCOUNTS['operator']}:{PASSWORD}".encode()).decode()
    headers = {"Authorization": f"Basic {login}", "Content-Type": media_type}
    with urlopen(Request(ORIGIN + path, body, headers, method=method), timeout=DEADLINE_S) as response:
        return int(response.status)


def describe(body: bytes, media_type: str) -> dict[str, object]:
    return {"mediaType": media_type, "digest": f"sha256:{hashlib.sha256(body).hexdigest()}", "size": len(body)}


def push_blob(repository: str, body: bytes, kind: str) -> dict[str, object]:
    descriptor = describe(body, f"{OCI}.{kind}")
    send("POST", f"/v2/{repository}/blobs/uploads/?digest={descriptor['digest']}", body)
    return descriptor


def push_manifest(repository: str, tag: str, kind: str, **fields: object) -> dict[str, object]:
    media_type = f"{OCI}.{kind}.v1+json"
    body = json.dumps({"schemaVersion": 2, "mediaType": media_type, **fields}).encode()
    send("PUT", f"/v2/{repository}/manifests/{tag}", body, media_type)
    return describe(body, media_type)


def push_images(repository: str) -> None:
    """Pushes an index, a signature and a tag with a history, and puts an image in the trash."""
    platform = {"os": "linux", "architecture": "amd64"}
    config = push_blob(repository, json.dumps(platform).encode(), "config.v1+json")
    layer = push_blob(repository, b"layer", "layer.v1.tar")
    image = push_manifest(repository, "v1", "manifest", config=config, layers=[layer])
    index = push_manifest(repository, "v1", "index", manifests=[image | {"platform": platform}])
    push_manifest(repository, "signature", "manifest", config=config, layers=[layer], subject=index)
    old = push_manifest(repository, "old", "manifest", config=config, layers=[])
    send("DELETE", f"/v2/{repository}/manifests/{old['digest']}")


def start_with_data(folder: Path) -> None:
    """Starts a new node, because each run deletes much of the data."""
    if "paris" in processes:
        stop("paris")
    folder.mkdir()
    os.chdir(folder)
    os.environ["HOME"] = str(folder)
    add_region(1, "paris", "")
    for user in filter(None, ACCOUNTS.values()):
        run("cluster-cli", "user", "create", user, "--group", "developers", "--password-stdin", stdin=PASSWORD)
    run("cluster-cli", "grant", str(ACCOUNTS["operator"]), "all", "")
    for command in [
        f"role set {ACCOUNTS['operator']} operate",
        "robot create payments-dev+ci",
        "grant payments-dev admin payments",
        "grant payments-dev+ci push payments",
        "grant * pull public --yes",
        "access require-login",
        "policy set payments --quota 1GB --retention last=20 --trash 7d",
        "webhook allow --http --network 127.0.0.1 --port 9000",
        "webhook create deploy http://127.0.0.1:9000/hook",
        f"upstream create old --prefix cache --url {REMOTE}",
        f"import start old --prefix old --from {REMOTE}",
        f"mirror create web {REMOTE} --name old",
    ]:
        cli(command)
    until("the node to accept pushes", lambda: push_blob("payments/api", b"layer", "layer.v1.tar"))
    for repository in ["payments/api", "payments/worker", "public/base", "web/shop"]:
        push_images(repository)


def as_caller(account: str | None, phase: str, folder: Path, options: argparse.Namespace) -> Check:
    def schemathesis_finds_nothing() -> None:
        start_with_data(folder)
        examples = 50 if options.full else 4
        command = [sys.executable, "-B", "-m", "schemathesis.cli", f"--config-file={ROOT}/tests/api/schemathesis.toml"]
        command += ["run", f"{ORIGIN}/api/v1/openapi.json", f"--phases={phase}", f"--max-examples={examples}"]
        command += [f"--seed={options.seed}", *([f"--auth={account}:{PASSWORD}"] if account else [])]
        if account != ACCOUNTS["operator"] and not options.full:
            # These refuse every caller without a role, which node/tests/http/tenant_isolation.rs checks for each route.
            command += ["--exclude-path-regex=^/api/v1/(upstreams|imports|mirrors|export|webhooks)"]
        environment = os.environ | {"SCHEMATHESIS_HOOKS": "hooks", "PYTHONPATH": str(ROOT / "tests/api")}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        print(*(line for line in done.stdout.splitlines() if " generated, " in line))
        assert "panicked" not in Path("paris.log").read_text()
        # Had the run locked itself out, every later request would have passed with a 401.
        assert send("GET", "/api/v1/users") == 200

    return schemathesis_finds_nothing


def checks(options: argparse.Namespace) -> Iterator[tuple[str, Check]]:
    folder = Path.cwd()
    for caller in options.callers or ACCOUNTS:
        for phase in ["coverage", "fuzzing", "stateful"] if options.full else ["fuzzing"]:
            yield f"{caller}, {phase}", as_caller(ACCOUNTS[caller], phase, folder / f"{caller}-{phase}", options)


parser = argparse.ArgumentParser(prog="tests/api/run")
parser.add_argument("--full", action="store_true")
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("callers", nargs="*", help=", ".join(ACCOUNTS))
main(checks(parser.parse_args()))
