"""A test case whose pods run, and what its tests do to a release. Pods are named without `longshore-`: `paris-0`."""

import contextlib
import json
import secrets
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import machine
from client import pull, push
from control_plane import CERTIFICATE, CHART, HELMS, KEY, NamespaceTest, Object
from local_cluster import CommandFailed, output, until
from sandbox import http_get, new_directory

PASSWORD = secrets.token_hex()
LOGIN = f"admin:{PASSWORD}"
BOOTSTRAP = {"secret": {"name": "longshore"}}
ONE_POD = {"bootstrap": BOOTSTRAP}
THREE_PODS = ONE_POD | {"replicas": 3}
SECOND_REGION = {"bootstrap": BOOTSTRAP | {"peers": ["longshore-paris-peer:7000"]}}
VOLUMES_PER_TEST = 6


def new_volume() -> Object:
    """A `local` volume, because `hostPath` ignores `fsGroup`."""
    directory = new_directory()
    (directory / "lost+found").mkdir(0o700)
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {
        "storageClassName": "local",
        "capacity": {"storage": "1Ti"},
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": str(directory)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
    }
    return {"kind": "PersistentVolume", "metadata": {"generateName": "volume-"}, "spec": spec}


def secret(name: str, data: dict[str, str]) -> Object:
    return {"kind": "Secret", "metadata": {"name": name}, "stringData": data}


class ReleaseTest(NamespaceTest):
    node_selector = ""

    def setUp(self) -> None:
        machine.start()
        super().setUp()
        self.addCleanup(self.kubectl, "delete", "pods", "--all", "--now")
        self.addCleanup(self.kubectl, "delete", "statefulsets,jobs,services", "--all")
        self.create(
            secret("longshore", {"secret": secrets.token_hex(), "password": PASSWORD}),
            secret("registry-tls", {"tls.crt": CERTIFICATE.read_text(), "tls.key": KEY.read_text()}),
            secret("keys", {"key": secrets.token_hex()}),
            *(new_volume() for _ in range(VOLUMES_PER_TEST)),
        )

    def diagnostics(self) -> str:
        text = self.kubectl("get", "pods,pvc") + self.kubectl("events", "--types=Warning")
        for pod in self.kubectl("get", "pods", "--output=name").split():
            with contextlib.suppress(CommandFailed):
                text += f"--- {pod}\n" + self.kubectl("logs", "--tail=40", pod)
        return text

    def apply(self, values: Object) -> None:
        """Deploys paris as Argo CD does: the templates cannot read the cluster."""
        template = [HELMS[0], "template", "paris", CHART, "--namespace", self.namespace, "--values=-"]
        self.kubectl("apply", "--filename=-", stdin=output(*template, stdin=json.dumps(values)))

    def wait_for_rollout(self, release: str = "paris") -> None:
        self.kubectl("rollout", "status", f"statefulset/longshore-{release}")

    def refresh_mounts(self) -> None:
        """A changed pod gets its Secrets and ConfigMaps without the kubelet's delay of a minute."""
        self.kubectl("annotate", "pods", "--all", "--overwrite", f"example.com/refresh={secrets.token_hex(4)}")

    def registry(self, release: str = "paris") -> str:
        """The client Service, once kube-proxy routes it to exactly the pods that are ready."""

        def is_routed() -> bool:
            pods = self.get("pods", f"--selector=app.kubernetes.io/instance={release}")["items"]
            ready = {pod["status"]["podIP"] for pod in pods if has_ready_condition(pod)}
            return bool(ready) and machine.routes(f"{self.namespace}/longshore-{release}:registry") == ready

        until(f"the Service of {release} has its pods", is_routed)
        return f"longshore-{release}.{self.namespace}.svc.cluster.local:5000"

    def address(self, pod: str, port: int = 5000) -> str:
        return f"{self.get(f'pod/longshore-{pod}')['status']['podIP']}:{port}"

    def is_ready(self, pod: str) -> bool:
        return has_ready_condition(self.get(f"pod/longshore-{pod}"))

    def wait_until_ready(self, pod: str, is_ready: bool = True) -> None:
        # The command fails until the pod exists.
        wait = ["wait", f"--for=condition=Ready={is_ready}", f"pod/longshore-{pod}"]
        until(f"{pod} has Ready={is_ready}", lambda: self.kubectl(*wait))

    def cli(self, *arguments: str, pod: str = "paris-0", stdin: str = "") -> str:
        return self.kubectl("exec", "--stdin", f"longshore-{pod}", "--", "cluster-cli", *arguments, stdin=stdin)

    def add_account(self) -> None:
        self.cli("user", "create", "admin", "--password-stdin", stdin=PASSWORD)
        self.cli("grant", "admin", "all", "")

    def wait_until_healthy(self) -> None:
        until("the cluster is healthy", lambda: self.cli("status", "--check"))

    def members(self) -> list[str]:
        regions = json.loads(self.cli("status", "--json"))["regions"]
        return sorted(node["member"] for region in regions for node in region["nodes"])

    def lose_volumes(self, *pods: str) -> None:
        self.kubectl("delete", "pvc", "--wait=false", *(f"data-longshore-{pod}" for pod in pods))
        self.kubectl("delete", "pods", "--now", *(f"longshore-{pod}" for pod in pods))

    def iptables(self, pod: str, rule: str) -> None:
        [container] = self.get(f"pod/longshore-{pod}")["status"]["containerStatuses"]
        output("nsenter", "--net", "--target", machine.process_id(container["containerID"]), "iptables", *rule.split())

    def assert_bootstrap_is_blocked(self, pod: str, reason: str = "") -> None:
        def is_logged() -> bool:
            lines = self.kubectl("logs", f"longshore-{pod}").splitlines()
            return any("bootstrap_blocked" in line and reason in line for line in lines)

        until(f"{pod} decides", lambda: is_logged() or self.is_ready(pod))
        url = f"http://{self.address(pod, 5100)}"
        self.assertEqual([http_get(f"{url}/{probe}")[0] for probe in ("healthz", "readyz")], [200, 503])

    @contextlib.contextmanager
    def traffic(self) -> Iterator[None]:
        """Pushes and pulls through the Service during the block. No client may fail, and no image may be lost."""
        registry = self.registry()
        is_done = threading.Event()
        pushed: dict[str, str] = {}

        def push_and_pull() -> None:
            for number in range(1000):
                name = f"traffic:{number}"
                pushed[name] = push(registry, LOGIN, name)
                self.assertEqual(pull(registry, LOGIN, name), pushed[name])
                # A short block still makes enough connections to reach every pod.
                if is_done.wait(1) and number >= 4:
                    return

        with ThreadPoolExecutor() as executor:
            client = executor.submit(push_and_pull)
            try:
                yield
            finally:
                is_done.set()
            client.result()
        self.assertEqual({name: pull(registry, LOGIN, name) for name in pushed}, pushed)


def has_ready_condition(pod: Object) -> bool:
    return any(item["type"] == "Ready" and item["status"] == "True" for item in pod["status"].get("conditions", []))
