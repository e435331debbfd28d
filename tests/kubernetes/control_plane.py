"""A real etcd, kube-apiserver and kube-controller-manager, and a test case with its own restricted namespace."""

import functools
import json
import secrets
import ssl
import unittest
import urllib.request
from ipaddress import ip_network
from pathlib import Path
from typing import Any

from local_cluster import output, run, until
from sandbox import GATEWAY, TOOLS, WORK, new_directory, spawn, wait_for_daemons

BIN = TOOLS / "current/bin"
HELMS = [BIN / "helm", TOOLS / "helm3/bin/helm"]
CHART = Path("config/helm/longshore")
PREVIOUS_RELEASE = "853f3a62"
CERTIFICATE, KEY = WORK / "tls.crt", WORK / "tls.key"
CA = WORK / "ca.crt"
KUBECONFIG = WORK / ".kube/config"
KUBELET_KUBECONFIG = WORK / ".kube/kubelet"
SERVICE_RANGE = ip_network("10.98.0.0/16")
ISSUER = "https://kubernetes.default.svc.cluster.local"
Object = dict[str, Any]

# Registers the kind. It does not have the Prometheus Operator's schema.
SERVICE_MONITOR = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: ServiceMonitor, plural: servicemonitors}
  versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
"""


@functools.cache
def previous_chart() -> Path:
    directory = new_directory()
    run("git", "archive", f"--output={directory}/chart.tar", PREVIOUS_RELEASE, CHART)
    run("tar", "--extract", f"--file={directory}/chart.tar", f"--directory={directory}")
    return directory / CHART


def kubectl(*arguments: str, stdin: str = "") -> str:
    return output(BIN / "kubectl", *arguments, stdin=stdin)


def create_certificates() -> None:
    """One certificate serves the API server, also as the kubelet's client, and the registries."""
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "90"]
    run(*request, "-subj", "/CN=Test CA", "-keyout", WORK / "ca.key", "-out", CA)
    hosts = ["kubernetes.default.svc", ISSUER.removeprefix("https://")]
    hosts += ["registry.example.com", "*.registry.example.com"]
    names = ",".join([f"IP:{GATEWAY}", f"IP:{SERVICE_RANGE[1]}", *(f"DNS:{host}" for host in hosts)])
    run(
        *(*request, "-subj", "/CN=test", "-CA", CA, "-CAkey", WORK / "ca.key", "-keyout", KEY, "-out", CERTIFICATE),
        *("-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE"),
    )


def add_user(kubeconfig: Path, name: str, group: str) -> None:
    token = secrets.token_hex()
    with (WORK / "tokens").open("a") as tokens:
        tokens.write(f"{token},{name},{name},{group}\n")
    cluster = {"server": f"https://{GATEWAY}:6443", "certificate-authority": str(CA)}
    config = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    kubeconfig.parent.mkdir(exist_ok=True)
    kubeconfig.touch(0o600)
    kubeconfig.write_text(json.dumps(config))


def is_api_server_ready() -> bool:
    context = ssl.create_default_context(cafile=CA)
    with urllib.request.urlopen(f"https://{GATEWAY}:6443/readyz", timeout=10, context=context):
        return True


@functools.cache
def start() -> None:
    spawn(BIN / "etcd", "--data-dir=/run/etcd")
    create_certificates()
    add_user(KUBECONFIG, "test", "system:masters")
    add_user(KUBELET_KUBECONFIG, "system:node:sandbox", "system:nodes")
    spawn(
        BIN / "kube-apiserver",
        *("--etcd-servers=http://127.0.0.1:2379", f"--bind-address={GATEWAY}", f"--advertise-address={GATEWAY}"),
        *(f"--tls-cert-file={CERTIFICATE}", f"--tls-private-key-file={KEY}", f"--token-auth-file={WORK}/tokens"),
        *(f"--kubelet-client-certificate={CERTIFICATE}", f"--kubelet-client-key={KEY}"),
        *(f"--service-account-key-file={KEY}", f"--service-account-signing-key-file={KEY}"),
        *(f"--service-account-issuer={ISSUER}", f"--service-account-jwks-uri={ISSUER}/openid/v1/jwks"),
        *(f"--service-cluster-ip-range={SERVICE_RANGE}", "--authorization-mode=Node,RBAC"),
        "--enable-admission-plugins=NodeRestriction,PodNodeSelector",
        # The controller that removes this taint is off, because it evicts the pods of an overloaded machine.
        "--disable-admission-plugins=TaintNodesByCondition",
        # With this etcd, the estimate only times out and fills the log.
        "--feature-gates=SizeBasedListCostEstimate=false",
        GOGC="400",
    )
    wait_for_daemons("the API server is ready", is_api_server_ready)
    kubectl("create", "--filename=-", stdin=SERVICE_MONITOR)
    until("ServiceMonitor is registered", lambda: kubectl("get", "servicemonitors", "-o=json"))
    spawn(
        BIN / "kube-controller-manager",
        *(f"--kubeconfig={KUBECONFIG}", "--leader-elect=false", "--secure-port=0", f"--root-ca-file={CA}"),
        "--controllers=statefulset,job,disruption,endpoint,endpointslice,serviceaccount,root-ca-cert-publisher",
        "--controllers=persistentvolume-binder,pvc-protection,garbagecollector",
    )


class NamespaceTest(unittest.TestCase):
    # No machine has this label, so the pods do not run and a test can report their status.
    node_selector = "example.com/absent=true"

    def setUp(self) -> None:
        start()
        self.namespace = f"test-{secrets.token_hex(4)}"
        metadata = {
            "name": self.namespace,
            "labels": {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")},
            "annotations": {"scheduler.alpha.kubernetes.io/node-selector": self.node_selector},
        }
        self.create({"kind": "Namespace", "metadata": metadata})

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return kubectl("--namespace", self.namespace, *arguments, stdin=stdin)

    def create(self, *objects: Object) -> None:
        text = "\n".join(json.dumps({"apiVersion": "v1"} | item) for item in objects)
        self.kubectl("create", "--validate=false", "--filename=-", stdin=text)

    def get(self, *arguments: str) -> Object:
        return json.loads(self.kubectl("get", "--output=json", *arguments))

    def deploy(self, release: str, values: Object, *flags: str, chart: Path = CHART, helm: Path = HELMS[0]) -> str:
        """Installs or upgrades a release, and returns its notes."""
        command = [helm, "upgrade", "--install", release, chart, "--namespace", self.namespace, "--values=-", *flags]
        return output(*command, stdin=json.dumps(values))

    def pod(self, release: str, number: int = 0) -> Object:
        """Waits until this pod has the release's current revision."""
        selector = f"--selector=app.kubernetes.io/instance={release},app.kubernetes.io/name=longshore"
        found: list[Object] = []

        def is_current() -> bool:
            [owner] = self.get("statefulsets", selector)["items"]
            is_observed = owner["status"].get("observedGeneration") == owner["metadata"]["generation"]
            found.append(self.get(f"pod/{owner['metadata']['name']}-{number}"))
            revision = found[-1]["metadata"]["labels"]["controller-revision-hash"]
            return is_observed and revision == owner["status"].get("updateRevision")

        until(f"pod {number} of {release} is admitted", is_current)
        return found[-1]

    def report_status(self, release: str, is_ready: bool, number: int = 0) -> None:
        # A time long ago satisfies minReadySeconds.
        conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}]
        status = {"phase": "Running", "podIP": "10.99.0.254", "conditions": conditions}
        name = self.pod(release, number)["metadata"]["name"]
        self.kubectl("patch", "pod", name, "--subresource=status", "--type=merge", "-p", json.dumps({"status": status}))
