"""The image on a Docker engine, with the commands of docs/operating/deployment.md."""

import re
import secrets
import shlex
import unittest
from pathlib import Path

import engine
import images
from engine import docker
from local_cluster import run, until
from sandbox import http_get

MANUAL = Path("docs/operating/deployment.md").read_text().replace("\\\n", "")
REGISTRY = "127.0.0.1:5000"


def follow_manual(command: str) -> None:
    [line] = re.findall(rf"^docker {command} .*", MANUAL, re.MULTILINE)
    run(*shlex.split(line))


def cli(*arguments: str, stdin: str = "") -> str:
    return docker("exec", "--interactive", "longshore", "cluster-cli", *arguments, stdin=stdin)


class Image(unittest.TestCase):
    diagnostics = staticmethod(engine.container_logs)

    def test_pushed_image_runs_after_the_container_is_replaced(self) -> None:
        engine.start()
        self.addCleanup(docker, "rm", "--force", "longshore")
        follow_manual("run")
        until("the node listens", lambda: http_get(f"http://{REGISTRY}/v2/"))
        follow_manual("exec")
        password = secrets.token_hex()
        cli("user", "create", "dev", "--password-stdin", stdin=password)
        cli("grant", "dev", "all", "")
        name = f"{REGISTRY}/hello:1"
        engine.load(images.busybox(name, "echo", "hello"))
        docker("login", REGISTRY, "--username=dev", "--password-stdin", stdin=password)
        docker("push", name)
        docker("rmi", name)

        docker("stop", "longshore")
        self.assertEqual(docker("wait", "longshore"), "0\n")
        docker("rm", "longshore")
        follow_manual("run")
        until("the node is ready", lambda: http_get(f"http://{REGISTRY}/readyz")[0] == 200)
        self.assertEqual(docker("run", "--rm", name), "hello\n")
