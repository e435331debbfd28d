"""The kubelet pulls from Longshore, with the commands and files of the manual."""

import json
import re
import secrets
import shlex
from pathlib import Path

import images
import machine
import yaml
from client import COPY
from control_plane import BIN, ISSUER, Object, kubectl
from local_cluster import run, until
from release import LOGIN, ONE_POD, ReleaseTest
from sandbox import add_host, write

HOST = "registry.example.com"
PUBLIC = {"publicUrl": f"https://{HOST}", "tls": {"secretName": "registry-tls"}, "service": {"port": 443}}


def example(word: str, page: str = "kubernetes-pulls") -> str:
    """The first code block of the page that contains the word."""
    blocks = re.findall(r"```\w+\n(.*?)```", Path(f"docs/operating/{page}.md").read_text(), re.DOTALL)
    return next(block for block in blocks if word in block).replace("\\\n", "")


class Pulls(ReleaseTest):
    def install(self, values: Object) -> None:
        self.deploy("paris", ONE_POD | PUBLIC | values, "--wait")
        self.registry()
        add_host(HOST, self.get("service/longshore-paris")["spec"]["clusterIP"])
        # Unlike the test's namespace, this one admits the manual's short pods.
        run(BIN / "kubectl", "create", "namespace", "shop", code=None)
        until("the namespace has its account", lambda: kubectl("-n", "shop", "get", "serviceaccount/default"))
        self.addCleanup(kubectl, "-n", "shop", "delete", "pods,secrets", "--all", "--now")
        # A pod that prints this has pulled the image of this test.
        self.greeting = secrets.token_hex()
        archive = images.busybox("example.com/web:v1", "sh", "-c", f"echo {self.greeting} && sleep 600")
        destination = f"docker://{HOST}/shop/web:v1"
        run(*COPY, "--dest-tls-verify=false", "--dest-creds", LOGIN, f"docker-archive:{archive}", destination)
        run(*machine.CTR, "images", "remove", f"{HOST}/shop/web:v1")

    def diagnostics(self) -> str:
        return super().diagnostics() + kubectl("-n", "shop", "events")

    def follow(self, commands: str) -> None:
        robot_secret = ""
        for line in commands.splitlines():
            match shlex.split(line.replace("$issuer", ISSUER).replace("SECRET", robot_secret)):
                case ["cluster-cli", "robot", *arguments]:
                    robot_secret = json.loads(self.cli("robot", *arguments, "--json")).get("secret") or ""
                case ["cluster-cli", *arguments]:
                    self.cli(*arguments)
                case ["kubectl", *arguments]:
                    kubectl(*arguments)
                case _:
                    self.assertEqual(run("sh", "-c", f"PATH={BIN}:$PATH; {line}; echo $issuer").stdout.strip(), ISSUER)

    def assert_web_runs(self) -> None:
        until("the pod runs", lambda: self.greeting in kubectl("-n", "shop", "logs", "web"))

    def assert_pull_is_refused(self, spec: Object) -> None:
        overrides = json.dumps({"spec": spec})
        image = [f"--image={HOST}/shop/web:v1", "--image-pull-policy=Always"]
        kubectl("-n", "shop", "run", "refused", *image, f"--overrides={overrides}")
        state = ["-n", "shop", "get", "pod/refused", "--output=jsonpath={.status.containerStatuses[0].state}"]
        until("the pull is refused", lambda: re.search("401 Unauthorized|pull access denied", kubectl(*state)))

    def test_pod_pulls_with_a_pull_secret(self) -> None:
        self.install({})
        self.follow(example("docker-registry"))
        kubectl("apply", "--filename=-", stdin=example("imagePullSecrets"))
        self.assert_web_runs()
        self.assert_pull_is_refused({})

    def test_pod_pulls_with_its_service_account(self) -> None:
        self.install(yaml.safe_load(example("issuer_ca_file")))
        self.follow(example("oidc-discovery", "oidc"))
        self.follow(example("rbac.yaml"))
        kubectl("apply", "--filename=-", stdin=example("kind: ServiceAccount"))
        self.assert_web_runs()
        kubectl("-n", "shop", "create", "serviceaccount", "other")
        kubectl("-n", "shop", "annotate", "serviceaccount", "other", "longshore/robot=shop-web")
        self.assert_pull_is_refused({"serviceAccountName": "other"})

    def test_containerd_uses_the_mirror_in_its_config_path(self) -> None:
        self.install({})
        self.cli("grant", "*", "pull", "shop", "--network", machine.POD_RANGE)
        write("certs.d/upstream.example.com/hosts.toml", example("[host.", "pull-through-cache"))
        kubectl("-n", "shop", "run", "web", "--image=upstream.example.com/shop/web:v1")
        self.assert_web_runs()
