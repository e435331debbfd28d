"""Several regions and the maintenance Job, through the procedures of docs/operating/kubernetes.md."""

from pathlib import Path

import yaml
from client import pull, push
from local_cluster import until
from release import LOGIN, ONE_POD, SECOND_REGION, ReleaseTest, secret


class Regions(ReleaseTest):
    def test_second_region_needs_only_the_secret_and_a_peer(self) -> None:
        # Tokyo starts first, and must wait instead of creating a cluster.
        self.deploy("tokyo", SECOND_REGION | {"tls": {"secretName": "registry-tls"}, "sealKeySecret": {"name": "keys"}})
        self.deploy("paris", ONE_POD, "--wait")
        self.wait_for_rollout("tokyo")
        self.assertEqual(push(self.registry(), LOGIN), pull(self.registry("tokyo"), LOGIN))
        self.assertEqual(self.members(), ["paris", "tokyo"])


class Maintenance(ReleaseTest):
    def stop(self, release: str) -> None:
        self.deploy(release, {"maintenance": {"enabled": True}}, "--reuse-values")
        self.kubectl("wait", "--for=delete", "--timeout=3m", f"pod/longshore-{release}-0")

    def run_job(self, *arguments: str) -> str:
        self.deploy("paris", {"maintenance": {"args": arguments}}, "--reuse-values")
        self.kubectl("wait", "--for=condition=Complete", "--timeout=3m", "jobs", "--all")
        return self.kubectl("logs", "--tail=-1", "--selector=app.kubernetes.io/name=longshore-maintenance")

    def resume(self) -> None:
        self.deploy("paris", {}, "--reuse-values", "--set=maintenance.enabled=false", "--set-json=maintenance.args=[]")
        self.wait_for_rollout()

    def create_claim(self, name: str) -> None:
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        self.create({"kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec})

    def test_job_recovers_the_last_region(self) -> None:
        self.deploy("paris", ONE_POD, "--wait")
        self.deploy("tokyo", SECOND_REGION, "--wait")
        manifest = push(self.registry(), LOGIN)
        self.stop("tokyo")
        self.stop("paris")
        self.run_job("recover", "--yes")
        self.resume()
        self.assertEqual(pull(self.registry(), LOGIN), manifest)
        push(self.registry(), LOGIN)

    def test_scheduled_backup_is_restored_to_a_new_volume(self) -> None:
        self.create_claim("backups")
        backup = {"existingClaim": "backups"}
        self.deploy("paris", ONE_POD | {"backup": backup}, "--wait")
        volume = self.get("pv", self.get("pvc/backups")["spec"]["volumeName"])
        backups = Path(volume["spec"]["local"]["path"])
        until("a backup is written", lambda: list(backups.rglob("*.backup")))
        self.lose_volumes("paris-0")
        self.assert_bootstrap_is_blocked("paris-0", "already created")
        self.stop("paris")
        file = f"/var/backups/longshore/{next(backups.rglob('*.backup')).relative_to(backups)}"
        self.run_job("restore", file, "--region=paris", "--key-file=/etc/longshore/backup.key_file/key")
        self.resume()
        self.assertEqual(self.members(), ["paris"])

    def test_node_accepts_every_variable_of_the_chart(self) -> None:
        credentials = "[default]\naws_access_key_id = test\naws_secret_access_key = test\n"
        self.create(secret("bucket", {"credentials": credentials}))
        self.create_claim("data-longshore-paris-0")
        values = yaml.safe_load(Path(__file__).with_name("everything.yaml").read_text())
        self.deploy("paris", values | {"maintenance": {"enabled": True}})
        self.assertNotIn("unknown", self.run_job("config", "check"))
