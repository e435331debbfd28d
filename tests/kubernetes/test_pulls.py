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
from control_plane import BIN, CA, ISSUER, Object, kubectl
from local_cluster import output, run, until
from release import LOGIN, ONE_POD, ReleaseTest
from sandbox import add_host, write

HOST = "registry.example.com"
PUBLIC = {"publicUrl": f"https://{HOST}", "tls": {"secretName": "registry-tls"}, "service": {"port": 443}}


def example(word: str, page: str = "using/kubernetes") -> str:
    """The first code block of the page that contains the word."""
    blocks = re.findall(r"```\w+\n(.*?)```", Path(f"docs/{page}.md").read_text(), re.DOTALL)
    return next(block for block in blocks if word in block).replace("\\\n", "")


class Pulls(ReleaseTest):
    def install(self, values: Object) -> None:
        self.deploy("paris", ONE_POD | PUBLIC | values, "--wait")
        self.registry()
        add_host(HOST, self.get("service/longshore-paris")["spec"]["clusterIP"])
        # Unlike the test's namespace, this one admits the manual's short pods.
        run(BIN / "kubectl", "create", "namespace", "payments", code=None)
        until("the namespace has its account", lambda: kubectl("-n", "payments", "get", "serviceaccount/default"))
        self.addCleanup(kubectl, "-n", "payments", "delete", "pods,secrets", "--all", "--now")
        # A pod that prints this has pulled the image of this test.
        self.greeting = secrets.token_hex()
        archive = images.busybox("example.com/web:v1", "sh", "-c", f"echo {self.greeting} && sleep 600")
        destination = f"docker://{HOST}/payments/api:v1.4"
        run(*COPY, "--dest-tls-verify=false", "--dest-creds", LOGIN, f"docker-archive:{archive}", destination)
        run(*machine.CTR, "images", "remove", f"{HOST}/payments/api:v1.4")

    def diagnostics(self) -> str:
        return super().diagnostics() + kubectl("-n", "payments", "events")

    def follow(self, commands: str) -> None:
        robot_secret = ""
        for line in commands.splitlines():
            match shlex.split(line.replace("$issuer", ISSUER).replace("SECRET", robot_secret)):
                case ["cluster-cli", "robot", "create", *arguments]:
                    robot_secret = json.loads(self.cli("robot", "create", *arguments, "--json")).get("secret") or ""
                case ["cluster-cli", *arguments]:
                    self.cli(*arguments)
                case ["kubectl", *arguments]:
                    kubectl(*arguments)
                case _:
                    self.assertEqual(run("sh", "-c", f"PATH={BIN}:$PATH; {line}; echo $issuer").stdout.strip(), ISSUER)

    def assert_api_runs(self) -> None:
        until("the pod runs", lambda: self.greeting in kubectl("-n", "payments", "logs", "api"))

    def assert_pull_is_refused(self, spec: Object) -> None:
        overrides = json.dumps({"spec": spec})
        image = [f"--image={HOST}/payments/api:v1.4", "--image-pull-policy=Always"]
        kubectl("-n", "payments", "run", "refused", *image, f"--overrides={overrides}")
        state = ["-n", "payments", "get", "pod/refused", "--output=jsonpath={.status.containerStatuses[0].state}"]
        until("the pull is refused", lambda: re.search("401 Unauthorized|pull access denied", kubectl(*state)))

    def test_pod_pulls_with_a_pull_secret(self) -> None:
        self.install({})
        self.follow(example("robot create payments/cluster") + example("docker-registry"))
        kubectl("apply", "--filename=-", stdin=example("imagePullSecrets"))
        self.assert_api_runs()
        self.assert_pull_is_refused({})

    def test_pod_pulls_with_its_service_account(self) -> None:
        self.install(yaml.safe_load(example("issuer_ca_file")))
        self.follow(example("oidc-discovery", "operating/single-sign-on"))
        self.follow(example("rbac.yaml") + example("issuer approve") + example("--claim"))
        kubectl("apply", "--filename=-", stdin=example("kind: ServiceAccount"))
        self.assert_api_runs()
        kubectl("-n", "payments", "create", "serviceaccount", "other")
        kubectl("-n", "payments", "annotate", "serviceaccount", "other", "longshore/robot=payments/api-pods")
        self.assert_pull_is_refused({"serviceAccountName": "other"})

    def test_containerd_uses_the_mirror_in_its_config_path(self) -> None:
        self.install({})
        self.cli("grant", "*", "pull", "payments", "--network", machine.POD_RANGE, "--yes")
        write("certs.d/upstream.example.com/hosts.toml", example("[host.", "operating/pull-through-cache"))
        kubectl("-n", "payments", "run", "api", "--image=upstream.example.com/payments/api:v1.4")
        self.assert_api_runs()

    def test_reported_image_outlasts_retention_and_starts_again(self) -> None:
        self.install({})
        self.follow(example("robot create payments/cluster") + example("docker-registry"))
        kubectl("apply", "--filename=-", stdin=example("imagePullSecrets"))
        self.assert_api_runs()
        other = f"docker-archive:{images.busybox('example.com/web:v2', 'true')}"
        run(*COPY, "--dest-tls-verify=false", "--dest-creds", LOGIN, other, f"docker://{HOST}/payments/api:old")
        # These sort first, so the running pod is not on the first page. No scheduler takes them.
        spec = {"schedulerName": "none", "containers": [{"name": "idle", "image": "example.com/idle"}]}
        idle = [{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"a{n}"}, "spec": spec} for n in range(260)]
        listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": idle})
        kubectl("-n", "payments", "create", "--filename=-", stdin=listed)
        self.addCleanup(kubectl, "delete", "--raw", "/api/v1/namespaces/payments/pods")

        self.report_from_cron_job()
        self.assertIn("payments/api@sha256:", self.cli("deployed", "list", "prod-eu"))
        self.cli("policy", "set", "payments", "--retention", "pushed=1s,untagged=1s", "--yes")
        tags = ["tags", "list", "payments/api"]
        until("retention has run", lambda: self.cli("gc", "run") and "old" not in self.cli(*tags))

        kubectl("-n", "payments", "delete", "pod/api", "--now")
        rows = [line.split() for line in output(*machine.CTR, "images", "list").splitlines()]
        digests = {row[2] for row in rows if row[0].startswith(f"{HOST}/payments/api")}
        run(*machine.CTR, "images", "remove", "--sync", *(row[0] for row in rows if row[2] in digests))
        self.assertNotIn("payments/api", output(*machine.CTR, "images", "list"))
        kubectl("apply", "--filename=-", stdin=example("imagePullSecrets"))
        self.assert_api_runs()

    def report_from_cron_job(self) -> None:
        page = "operating/deployed-images"
        apply, secret, job = example("deployed-report.yaml", page).splitlines()
        self.follow(example("robot create k8s-prod", page) + f"{apply}\n{secret}")
        own = ["-n", "longshore-report"]
        kubectl(*own, "create", "configmap", "registry-ca", f"--from-file=ca.crt={CA}")
        alias = {"ip": self.get("service/longshore-paris")["spec"]["clusterIP"], "hostnames": [HOST]}
        patch = {"spec": {"jobTemplate": {"spec": {"template": {"spec": {"hostAliases": [alias]}}}}}}
        kubectl(*own, "patch", "cronjob/longshore-report", f"--patch={json.dumps(patch)}")
        self.follow(job)
        until("the job reports", lambda: "Updated the list" in kubectl(*own, "logs", "job/first"))
