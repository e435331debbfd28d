"""The behaviour that docs/operating/compose.md describes."""

import json
import os
import unittest
from pathlib import Path
from typing import Any

import engine
import images
import yaml
from client import pull, push
from engine import docker
from local_cluster import output, until
from sandbox import TOOLS, http_get

os.environ["LONGSHORE_IMAGE"] = images.LONGSHORE
REGIONS = {"paris", "virginia", "tokyo"}


def compose(*arguments: str) -> str:
    return output(TOOLS / "bin/docker-compose", "--file", "config/compose/compose.yaml", *arguments)


SERVICES = json.loads(compose("--profile", "*", "config", "--format", "json"))["services"]


def address(service: str) -> str:
    return f"127.0.0.1:{SERVICES[service]['ports'][0]['published']}"


def up(service: str = "setup") -> None:
    compose("up", "--detach", "--pull=never", "--no-build", service)
    if service == "setup":
        assert docker("wait", "longshore-setup-1") == "0\n", "setup failed"


def down(*lost_volumes: str) -> None:
    compose("down")
    for volume in lost_volumes:
        docker("volume", "rm", f"longshore_{volume}")


def login() -> str:
    return "dev:" + compose("run", "--rm", "-T", "password").strip()


def cli(region: str, *arguments: str) -> str:
    return compose("exec", "-T", region, "cluster-cli", *arguments)


def wait_until_healthy() -> None:
    urls = [f"http://{address(region)}/readyz?for=push" for region in REGIONS]
    until("every region is ready", lambda: all(http_get(url)[0] == 200 for url in urls))
    until("the cluster is healthy", lambda: cli("tokyo", "status", "--check"))


def ask_prometheus(path: str) -> Any:
    url = f"http://{address('prometheus')}"
    until("Prometheus is ready", lambda: http_get(f"{url}/-/ready")[0] == 200)
    return json.loads(http_get(f"{url}/api/v1/{path}")[1])["data"]


class File(unittest.TestCase):
    def test_ports_are_published_on_loopback_only(self) -> None:
        addresses = {port.get("host_ip") for service in SERVICES.values() for port in service.get("ports", [])}
        self.assertEqual(addresses, {"127.0.0.1"})

    def test_every_named_file_exists(self) -> None:
        volumes = [volume for service in SERVICES.values() for volume in service["volumes"]]
        files = [Path(volume["source"]) for volume in volumes if volume["type"] == "bind"]
        files.append(Path(SERVICES["paris"]["build"]["context"], SERVICES["paris"]["build"]["dockerfile"]))
        self.assertEqual([file for file in files if not file.exists()], [])

    def test_grafana_finds_its_home_dashboard_among_the_provisioned_ones(self) -> None:
        mounts = {volume["target"]: Path(volume["source"]) for volume in SERVICES["grafana"]["volumes"]}
        provisioning = yaml.safe_load(mounts["/etc/grafana/provisioning/dashboards/longshore.yml"].read_text())
        directory = provisioning["providers"][0]["options"]["path"]
        dashboards = [f"{directory}/{file.name}" for file in mounts[directory].iterdir()]
        self.assertIn(SERVICES["grafana"]["environment"]["GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH"], dashboards)

    def test_grafana_queries_the_prometheus_service(self) -> None:
        [source] = yaml.safe_load(Path("config/compose/grafana/datasource.yml").read_text())["datasources"]
        self.assertEqual(source["url"], f"http://prometheus:{SERVICES['prometheus']['ports'][0]['target']}")


class Services(unittest.TestCase):
    diagnostics = staticmethod(engine.container_logs)

    @classmethod
    def setUpClass(cls) -> None:
        engine.start()
        engine.load(images.busybox(SERVICES["prepare"]["image"]))

    def setUp(self) -> None:
        self.addCleanup(compose, "down", "--volumes", "--timeout=0")
        up()
        self.login = login()
        self.manifest = push(address("paris"), self.login)

    def assert_paris_may_not_initialize(self) -> None:
        until("paris listens", lambda: http_get(f"http://{address('paris')}/healthz"))
        self.assertNotIn("init", compose("run", "--rm", "-T", "--entrypoint=ls", "password", "/bootstrap").split())
        self.assertEqual(http_get(f"http://{address('paris')}/readyz")[0], 503)

    def test_up_gives_one_private_registry_in_three_regions(self) -> None:
        self.assertEqual({pull(address(region), self.login) for region in REGIONS}, {self.manifest})
        self.assertEqual(http_get(f"http://{address('tokyo')}/v2/")[0], 401)
        self.assertRegex(cli("paris", "role", "list"), r"dev\b.*\boperate")
        wait_until_healthy()
        self.assertIn("tokyo", cli("paris", "doctor"))

    def test_prometheus_scrapes_every_region_and_loads_the_alerts(self) -> None:
        def scraped() -> set[str]:
            return {series["metric"]["region"] for series in ask_prometheus("query?query=up==1")["result"]}

        engine.load(images.prometheus(SERVICES["prometheus"]["image"]))
        up("prometheus")
        until("all regions are scraped", lambda: scraped() == REGIONS)
        groups = yaml.safe_load(Path("config/monitoring/alerts.yml").read_text())["groups"]
        loaded = ask_prometheus("rules")["groups"]
        self.assertEqual({group["name"] for group in loaded}, {group["name"] for group in groups})

    def test_lost_bootstrap_volume_sets_a_new_password_in_the_same_cluster(self) -> None:
        down("bootstrap")
        up()
        wait_until_healthy()
        self.assertNotEqual(login(), self.login)
        self.assertEqual(pull(address("tokyo"), login()), self.manifest)

    def test_region_with_a_lost_volume_replaces_itself(self) -> None:
        wait_until_healthy()
        down("paris")
        up()
        wait_until_healthy()
        self.assertEqual(login(), self.login)
        self.assertEqual(pull(address("paris"), self.login), self.manifest)

    def test_loss_of_all_data_creates_no_empty_registry(self) -> None:
        down(*REGIONS)
        up()
        until("paris decides", lambda: "bootstrap_blocked" in compose("logs", "paris"))
        self.assert_paris_may_not_initialize()

    def test_data_of_another_region_prevents_a_second_cluster(self) -> None:
        down("paris", "bootstrap")
        up("paris")
        self.assert_paris_may_not_initialize()
