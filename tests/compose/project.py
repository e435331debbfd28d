"""`docker compose up` and `down` for the model that Compose itself resolves. Grafana is not started."""

import graphlib
import json
from collections import defaultdict
from pathlib import Path

from local_cluster import output
from sandbox import LONGSHORE_IMAGE, TOOLS, Container, add_host, new_directory

COMPOSE = [TOOLS / "bin/docker-compose", "--file", "config/compose/compose.yaml", "--profile", "*"]
SERVICES = json.loads(output(*COMPOSE, "config", "--format", "json"))["services"]
IMAGES = {
    "localhost/longshore": LONGSHORE_IMAGE,
    "busybox": {f"/bin/{name}": Path("/bin/busybox") for name in ("busybox", "sh", "cat")},
    "prom/prometheus": {"/bin/prometheus": Path("/usr/bin/prometheus")},
}


class Project:
    def __init__(self) -> None:
        # A new volume belongs to root, except that Prometheus's image makes its own writable.
        self.volumes = defaultdict(new_directory, prometheus=new_directory(0o777))
        self.containers: dict[str, Container] = {}

    def start(self, name: str) -> Container:
        service = SERVICES[name]
        if name == "prometheus":
            service = {"user": "65534:65534", "entrypoint": ["/bin/prometheus"]} | {k: v for k, v in service.items() if v}
        image = IMAGES[service["image"].split(":")[0]]
        container = Container(image, service["user"], service.get("environment", {}), service.get("cap_add", []))
        for volume in service["volumes"]:
            source = Path(volume["source"]) if volume["type"] == "bind" else self.volumes[volume["source"]]
            container.mount(source, volume["target"], volume.get("read_only", False))
        for tmpfs in service.get("tmpfs", []):
            container.mount(new_directory(0o1777), tmpfs.split(":")[0])
        add_host(name, container.address)
        container.start(service["entrypoint"] + (service.get("command") or []))
        self.containers[name] = container
        return container

    def up(self) -> None:
        started = [name for name, service in SERVICES.items() if "profiles" not in service and name != "grafana"]
        dependencies = {name: SERVICES[name].get("depends_on", {}) for name in started}
        for name in graphlib.TopologicalSorter(dependencies).static_order():
            for other, dependency in dependencies[name].items():
                if dependency["condition"] == "service_completed_successfully":
                    self.containers[other].wait()
            self.start(name)

    def down(self) -> None:
        for container in reversed(self.containers.values()):
            container.stop(60)
        self.containers.clear()

    def kill(self) -> None:
        for container in self.containers.values():
            container.kill()
