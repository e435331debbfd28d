"""One Kubernetes node: containerd, a kubelet and kube-proxy, with the scheduler and CoreDNS."""

import functools
import json
import re
from pathlib import Path

import control_plane
import images
from control_plane import (
    BIN,
    CA,
    KUBECONFIG,
    KUBELET_KUBECONFIG,
    SERVICE_RANGE,
    kubectl,
)
from local_cluster import output, run
from sandbox import (
    BRIDGE,
    GATEWAY,
    PROGRAMS,
    RUNTIME,
    WORK,
    http_get,
    spawn,
    wait_for_daemons,
    write,
)

SOCKET = Path("/run/containerd/containerd.sock")
CTR = ["ctr", f"--address={SOCKET}", "--namespace=k8s.io"]
PAUSE = "images.example.com/pause:1"
POD_RANGE = "10.99.0.0/24"

CONTAINERD = f"""
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
sandbox_image = "{PAUSE}"
cni = {{ bin_dir = "{RUNTIME}/usr/lib/cni", conf_dir = "{WORK}/cni" }}
registry = {{ config_path = "{WORK}/certs.d" }}
"""
NETWORK = {
    "cniVersion": "0.4.0",
    "name": "pods",
    "type": "bridge",
    "bridge": BRIDGE,
    "isGateway": True,
    "hairpinMode": True,
    "ipam": {"type": "host-local", "subnet": POD_RANGE, "routes": [{"dst": str(SERVICE_RANGE)}]},
}
KUBELET = f"""
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {{KubeletInUserNamespace: true}}
containerRuntimeEndpoint: unix://{SOCKET}
authentication: {{x509: {{clientCAFile: {CA}}}}}
authorization: {{mode: AlwaysAllow}}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
volumePluginDir: /var/lib/volume-plugins
evictionHard: {{nodefs.available: 10Mi, imagefs.available: 10Mi}}
imageGCHighThresholdPercent: 100
clusterDNS: [{GATEWAY}]
clusterDomain: cluster.local
"""
COREFILE = f"""
cluster.local {{
  bind {GATEWAY}
  kubernetes {{
    kubeconfig {KUBECONFIG} test
  }}
}}
example.com {{
  bind {GATEWAY}
  hosts
}}
"""
STORAGE_CLASS = """
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
"""


def load(archive: Path) -> None:
    run(*CTR, "images", "import", archive)
    archive.unlink()


def process_id(container_id: str) -> str:
    tasks = dict(line.split()[:2] for line in output(*CTR, "tasks", "list").splitlines())
    return tasks[container_id.removeprefix("containerd://")]


def routes(service_port: str) -> set[str]:
    """The addresses of the pods to which kube-proxy sends NAMESPACE/SERVICE:PORT."""
    return set(re.findall(rf'"{service_port} -> ([\d.]+):', output("iptables-save", "--table=nat")))


@functools.cache
def start() -> None:
    control_plane.start()
    write("cni/pods.conf", json.dumps(NETWORK))
    spawn("containerd", "--config", write("containerd.toml", CONTAINERD), SSL_CERT_FILE=str(CA))
    wait_for_daemons("containerd listens", SOCKET.exists)
    load(images.busybox(PAUSE, "sleep", "86400"))
    load(images.longshore())
    run("ip", "route", "add", str(SERVICE_RANGE), "dev", BRIDGE)
    spawn(
        BIN / "kubelet",
        *("--config", write("kubelet.yaml", KUBELET), f"--kubeconfig={KUBELET_KUBECONFIG}", f"--node-ip={GATEWAY}"),
        "--image-credential-provider-config=config/kubelet/credential-provider.yaml",
        f"--image-credential-provider-bin-dir={PROGRAMS}",
        SSL_CERT_FILE=str(CA),
    )
    spawn(BIN / "kube-scheduler", f"--kubeconfig={KUBECONFIG}", "--leader-elect=false", "--secure-port=0")
    spawn(BIN / "coredns", "-conf", write("Corefile", COREFILE))
    spawn(
        BIN / "kube-proxy",
        *(f"--kubeconfig={KUBECONFIG}", "--proxy-mode=iptables", f"--cluster-cidr={POD_RANGE}"),
        # Any other value makes kube-proxy write sysctls, which it may not.
        "--conntrack-max-per-core=0",
        *("--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0"),
    )
    kubectl("create", "--filename=-", stdin=STORAGE_CLASS)
    wait_for_daemons("kube-proxy is ready", lambda: http_get("http://127.0.0.1:10256/healthz")[0] == 200)
    wait_for_daemons("the kubelet is ready", lambda: kubectl("wait", "--for=condition=Ready", "node/sandbox"))
