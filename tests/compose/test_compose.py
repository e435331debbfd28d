"""The behaviour that docs/operating/compose.md describes."""

import json
import unittest
from pathlib import Path
from typing import Any

import yaml
from images import pull, push
from local_cluster import until
from project import SERVICES, Project
from sandbox import http_get

REGIONS = {"paris", "virginia", "tokyo"}


def address(service: str) -> str:
    return f"{service}:{SERVICES[service]['ports'][0]['target']}"


def ask_prometheus(path: str) -> Any:
    """Uses the URL of Grafana's data source."""
    url = yaml.safe_load(Path("config/compose/grafana/datasource.yml").read_text())["datasources"][0]["url"]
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


class Services(unittest.TestCase):
    def setUp(self) -> None:
        self.project = Project()
        self.addCleanup(self.project.kill)
        self.project.up()
        self.login = "dev:" + self.project.start("password").wait().strip()

    def cli(self, region: str, *arguments: str) -> str:
        return self.project.containers[region].cli(*arguments)

    def wait_until_healthy(self) -> None:
        until("the cluster is healthy", lambda: self.cli("tokyo", "status", "--check"))

    def recreate_without(self, *volumes: str) -> None:
        self.wait_until_healthy()
        self.project.down()
        for volume in volumes:
            del self.project.volumes[volume]

    def assert_paris_refuses_to_initialize(self) -> None:
        paris = self.project.containers["paris"]
        until("paris decides", lambda: "bootstrap_blocked" in paris.log())
        self.assertFalse((self.project.volumes["bootstrap"] / "init").exists())
        self.assertEqual(http_get("http://paris:5100/readyz")[0], 503)

    def test_push_right_after_up_is_pulled_from_every_region(self) -> None:
        manifest = push(address("paris"), self.login)
        self.assertEqual({pull(address(region), self.login) for region in REGIONS}, {manifest})

    def test_anonymous_client_is_refused(self) -> None:
        self.assertEqual(http_get(f"http://{address('tokyo')}/v2/")[0], 401)

    def test_dev_has_the_role_operate(self) -> None:
        self.assertRegex(self.cli("paris", "role", "list"), r"dev\b.*\boperate")

    def test_doctor_finds_no_problem(self) -> None:
        self.wait_until_healthy()
        self.assertIn("tokyo", self.cli("paris", "doctor"))

    def test_prometheus_scrapes_every_region(self) -> None:
        def scraped() -> set[str]:
            return {series["metric"]["region"] for series in ask_prometheus("query?query=up==1")["result"]}

        until("all regions are scraped", lambda: scraped() == REGIONS)

    def test_prometheus_loads_the_alerts(self) -> None:
        groups = yaml.safe_load(Path("config/monitoring/alerts.yml").read_text())["groups"]
        loaded = ask_prometheus("rules")["groups"]
        self.assertEqual({group["name"] for group in loaded}, {group["name"] for group in groups})

    def test_images_and_password_survive_down_and_up(self) -> None:
        manifest = push(address("paris"), self.login)
        self.project.down()
        self.project.up()
        self.wait_until_healthy()
        self.assertEqual(pull(address("tokyo"), self.login), manifest)

    def test_lost_bootstrap_volume_sets_a_new_password_in_the_same_cluster(self) -> None:
        manifest = push(address("paris"), self.login)
        self.recreate_without("bootstrap")
        self.project.up()
        self.assertEqual(pull(address("tokyo"), "dev:" + self.project.start("password").wait().strip()), manifest)

    def test_wiped_first_region_waits_to_be_replaced(self) -> None:
        manifest = push(address("paris"), self.login)
        self.recreate_without("paris")
        self.project.up()
        self.assert_paris_refuses_to_initialize()
        until("a leader is elected", lambda: http_get("http://tokyo:5100/readyz?for=push")[0] == 200)
        token = self.cli("tokyo", "token", "create", "--join", "--region", "paris").strip()
        self.cli("paris", "join", "tokyo:7000", "--region", "paris", "--replace", "1", "--token", token)
        self.assertEqual(pull(address("paris"), self.login), manifest)

    def test_data_of_another_region_prevents_a_second_cluster(self) -> None:
        self.recreate_without("paris", "bootstrap")
        self.project.start("prepare").wait()
        self.project.start("paris")
        self.assert_paris_refuses_to_initialize()
