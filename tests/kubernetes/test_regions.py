"""The chart's pods as processes, through the procedures of docs/operating/kubernetes.md."""

import json
import re
import secrets
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from pathlib import Path

import yaml
from control_plane import CERTIFICATE, KEY, NamespaceTest, Object
from images import pull, push
from kubelet import Pod, new_disk
from local_cluster import until
from sandbox import add_host

REGIONS = ("paris", "virginia", "tokyo")
PASSWORD = secrets.token_hex()
LOGIN = f"dev:{PASSWORD}"


def from_now(hours: int) -> str:
    return f"{datetime.now(UTC) + timedelta(hours=hours):%Y-%m-%dT%H:%M:%SZ}"


class Regions(NamespaceTest):
    def setUp(self) -> None:
        super().setUp()
        self.disks: defaultdict[str, Path] = defaultdict(new_disk)
        self.pods: dict[str, Pod] = {}
        self.notes: dict[str, str] = {}
        self.kubectl("create", "secret", "tls", "registry-tls", f"--cert={CERTIFICATE}", f"--key={KEY}")
        self.kubectl("create", "secret", "generic", "keys", f"--from-literal=key={secrets.token_hex()}")

    def start(self, region: str) -> Pod:
        """Every start gets a new IP address."""
        pod = self.pods[region] = Pod(self, self.pod(region), self.disks)
        for service in self.get("services", f"--selector=app.kubernetes.io/instance={region}")["items"]:
            for domain in ("", f".{self.namespace}.svc.cluster.local"):
                add_host(service["metadata"]["name"] + domain, pod.address)
        until(f"{region} has started", lambda: pod.passes("startupProbe"))
        return pod

    def stop(self, region: str) -> None:
        self.pods[region].stop(self.pods[region].spec["terminationGracePeriodSeconds"])

    def wait_until_ready(self, region: str) -> None:
        until(f"{region} is ready", lambda: self.pods[region].passes("readinessProbe"))

    def wait_until_healthy(self, region: str) -> None:
        until("the cluster is healthy", lambda: self.pods[region].cli("status", "--check"))

    def follow_notes(self, region: str) -> None:
        """Runs the `kubectl exec` of the release's notes, and the command that it is piped to."""
        pattern = rf"kubectl -n {self.namespace} exec longshore-(\w+)-0 -- cluster-cli ([^|\n]*)(?:\|\s*kubectl (.*))?"
        [(target, arguments, piped)] = re.findall(pattern, self.notes[region])
        output = self.pods[target].cli(*arguments.split())
        if piped:
            self.kubectl(*piped.split(), stdin=output)
            self.pods[region].sync_secrets()
        self.wait_until_ready(region)

    def install_regions(self, init_before: str) -> None:
        peers = [f"longshore-{region}-peer:7000" for region in REGIONS]
        for region in REGIONS:
            mode = {"mode": "init", "initBefore": init_before} if region == "paris" else {"mode": "join"}
            values: Object = {"bootstrap": {"peers": peers, **mode}}
            if region != "virginia":
                values |= {"tls": {"secretName": "registry-tls"}, "sealKeySecret": {"name": "keys"}}
            self.notes[region] = self.deploy(region, values)
            self.start(region)

    def form_cluster(self) -> None:
        self.install_regions(from_now(1))
        self.wait_until_ready("paris")
        for region in REGIONS[1:]:
            self.follow_notes(region)
        self.wait_until_healthy("paris")

    def push(self) -> str:
        paris = self.pods["paris"]
        paris.cli("user", "add", "dev", "--password-stdin", stdin=PASSWORD)
        paris.cli("grant", "dev", "all", "")
        return push(paris.endpoint("registry"), LOGIN)

    def pull(self, region: str) -> str:
        return pull(self.pods[region].endpoint("registry"), LOGIN)

    def run_maintenance(self, *arguments: str) -> str:
        self.deploy("paris", {"maintenance": {"enabled": True, "args": arguments}}, "--reuse-values")
        self.assertEqual(self.get("statefulset/longshore-paris")["spec"]["replicas"], 0)
        [job] = self.get("jobs")["items"]
        selector = f"--selector=job-name={job['metadata']['name']}"
        until("the Job's pod is admitted", lambda: self.get("pods", selector)["items"])
        return Pod(self, self.get("pods", selector)["items"][0], self.disks).wait()

    def end_maintenance(self) -> None:
        self.deploy("paris", {}, "--reuse-values", "--set=maintenance.enabled=false", "--set-json=maintenance.args=[]")
        self.start("paris")
        self.wait_until_ready("paris")

    def assert_bootstrap_is_blocked(self, region: str) -> None:
        pod = self.pods[region]
        until(f"{region} decides", lambda: "bootstrap_blocked" in pod.log() or pod.passes("readinessProbe"))
        self.assertEqual((pod.passes("livenessProbe"), pod.passes("readinessProbe")), (True, False))

    def test_three_releases_form_one_registry(self) -> None:
        self.form_cluster()
        manifest = self.push()
        self.assertEqual({self.pull(region) for region in REGIONS}, {manifest})

    def test_upgrade_needs_neither_token_nor_deadline(self) -> None:
        self.form_cluster()
        manifest = self.push()
        self.kubectl("delete", "secret", "longshore-virginia-join", "longshore-tokyo-join")
        for region in REGIONS:
            values = {"config": {"log": {"format": "json"}}, "bootstrap": {"initBefore": from_now(-1)}}
            self.deploy(region, values, "--reuse-values")
            self.stop(region)
            self.start(region)
            self.wait_until_healthy(region)
            self.assertEqual(self.pull(region), manifest)

    def test_wiped_first_region_waits_to_be_replaced(self) -> None:
        self.form_cluster()
        manifest = self.push()
        self.stop("paris")
        del self.disks["data-longshore-paris-0"]
        paris = self.start("paris")
        self.assert_bootstrap_is_blocked("paris")
        token = self.pods["tokyo"].cli("token", "create", "--join", "--region", "paris")
        join = ["join", "longshore-tokyo-peer:7000", "--region", "paris", "--replace", "1", "--token", token.strip()]
        paris.cli(*join)
        self.assertEqual(self.pull("paris"), manifest)

    def test_wiped_joined_region_does_not_replace_itself_even_with_a_new_token(self) -> None:
        self.form_cluster()
        self.pods["tokyo"].kill()
        del self.disks["data-longshore-tokyo-0"]
        token = self.pods["paris"].cli("token", "create", "--join", "--region", "tokyo")
        self.kubectl("patch", "secret", "longshore-tokyo-join", "--patch", json.dumps({"stringData": {"token": token}}))
        self.start("tokyo")
        self.assert_bootstrap_is_blocked("tokyo")

    def test_empty_regions_create_no_cluster_after_the_deadline(self) -> None:
        self.install_regions(from_now(-1))
        self.assert_bootstrap_is_blocked("paris")

    def test_maintenance_job_recovers_the_last_region(self) -> None:
        self.form_cluster()
        manifest = self.push()
        for pod in self.pods.values():
            pod.kill()
        self.run_maintenance("recover", "--yes")
        self.end_maintenance()
        self.assertEqual(self.pull("paris"), manifest)
        self.assertEqual(push(self.pods["paris"].endpoint("registry"), LOGIN), self.pull("paris"))

    def test_default_values_serve_one_region_after_the_printed_command(self) -> None:
        self.notes["paris"] = self.deploy("paris", {})
        self.assertFalse(self.start("paris").passes("readinessProbe"))
        self.follow_notes("paris")
        self.assertEqual(self.push(), self.pull("paris"))

    def test_scheduled_backup_is_restored_to_a_new_volume(self) -> None:
        backup = {"existingClaim": "backups", "keySecret": {"name": "keys"}}
        self.notes["paris"] = self.deploy("paris", {"backup": backup})
        self.start("paris")
        self.follow_notes("paris")
        backups = self.disks["backups"]
        until("a backup is written", lambda: list(backups.rglob("*.backup")))
        self.pods["paris"].kill()
        del self.disks["data-longshore-paris-0"]
        file = f"/var/backups/longshore/{next(backups.rglob('*.backup')).relative_to(backups)}"
        self.run_maintenance("restore", file, "--region=paris", "--key-file=/etc/longshore/backup.key_file/key")
        self.end_maintenance()
        self.assertEqual(json.loads(self.pods["paris"].cli("status", "--json"))["regions"][0]["name"], "paris")

    def test_node_accepts_every_variable_of_the_chart(self) -> None:
        credentials = "[default]\naws_access_key_id = test\naws_secret_access_key = test\n"
        self.kubectl("create", "secret", "generic", "bucket", f"--from-literal=credentials={credentials}")
        self.deploy("paris", yaml.safe_load(Path(__file__).with_name("everything.yaml").read_text()))
        self.assertNotIn("unknown", self.run_maintenance("config", "check"))
