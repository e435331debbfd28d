"""A release forms, grows and shrinks by its values."""

import time

from client import pull, push
from control_plane import HELMS, Object
from local_cluster import CommandFailed, until
from release import LOGIN, ONE_POD, PASSWORD, THREE_PODS, ReleaseTest
from sandbox import http_get

MEMBERS = ["paris", "paris-1", "paris-2"]


def immutable(prefix: str) -> Object:
    return {"settings": {"policy": [{"prefix": prefix, "immutable_tags": ["*"]}]}}


class Install(ReleaseTest):
    def test_helm_install_gives_a_registry_with_its_account_and_settings(self) -> None:
        values = THREE_PODS | immutable("app") | {"settingsSecret": {"name": "longshore"}}
        values["settings"]["robot"] = [{"name": "ci", "secret_file": "password"}]
        values["settings"]["grant"] = [{"grantee": "ci", "prefix": "app", "permissions": ["pull"]}]
        started = time.monotonic()
        self.deploy("paris", values, "--wait")
        registry = self.registry()
        manifest = push(registry, LOGIN)
        print(f"\nfrom helm install to the first push: {time.monotonic() - started:.1f} s")
        with self.assertRaisesRegex(CommandFailed, "immutable"):
            push(registry, LOGIN)
        self.assertEqual({pull(self.address(f"paris-{number}"), f"ci:{PASSWORD}") for number in range(3)}, {manifest})
        self.assertEqual(http_get(f"http://{registry}/v2/")[0], 401)
        self.assertEqual(self.members(), MEMBERS)

    def test_kubectl_apply_is_repeatable_and_changes_settings_without_a_restart(self) -> None:
        pod_ids = ["get", "pods", "--output=jsonpath={.items[*].metadata.uid}"]
        self.apply(THREE_PODS | immutable("app"))
        self.wait_for_rollout()
        manifest = push(self.registry(), LOGIN)
        before = self.kubectl(*pod_ids)
        self.apply(THREE_PODS | immutable("app"))
        self.apply(THREE_PODS | immutable("payments"))
        self.refresh_mounts()
        until("the new settings apply", lambda: "payments" in self.cli("apply", "--export"))
        self.wait_for_rollout()
        self.assertEqual(self.kubectl(*pod_ids), before)
        self.assertEqual(pull(self.registry(), LOGIN), manifest)

    def test_corrected_image_finishes_a_failed_install(self) -> None:
        self.deploy("paris", THREE_PODS | {"image": {"tag": "mistyped"}}, helm=HELMS[1])
        until("no pod can pull", lambda: self.kubectl("get", "pods").count("ImagePull") == 3)
        self.deploy("paris", THREE_PODS, "--wait", helm=HELMS[1])
        push(self.registry(), LOGIN)
        self.assertEqual(self.members(), MEMBERS)


class Replicas(ReleaseTest):
    def test_raising_replicas_fails_no_client(self) -> None:
        self.deploy("paris", ONE_POD, "--wait")
        with self.traffic():
            self.deploy("paris", THREE_PODS, "--wait")
            self.wait_for_rollout()
        self.wait_until_healthy()
        self.assertEqual(self.members(), MEMBERS)

    def test_lowering_replicas_is_refused_until_the_members_have_left(self) -> None:
        self.deploy("paris", THREE_PODS, "--wait")
        manifest = push(self.registry(), LOGIN)
        with self.assertRaisesRegex(CommandFailed, "is still a member"):
            self.deploy("paris", ONE_POD)
        self.wait_until_healthy()
        for member in ("paris-2", "paris-1"):
            self.cli("leave", "paris", "--member", member, "--yes")
        until("Helm accepts one pod", lambda: self.deploy("paris", ONE_POD, "--dry-run=server"))
        self.deploy("paris", ONE_POD, "--wait")
        self.wait_for_rollout()
        self.assertEqual(pull(self.registry(), LOGIN), manifest)
        push(self.registry(), LOGIN)

    def test_lowering_replicas_with_kubectl_apply_is_announced_and_reversible(self) -> None:
        self.apply(THREE_PODS)
        self.wait_for_rollout()
        manifest = push(self.registry(), LOGIN)
        self.wait_until_healthy()
        self.apply(ONE_POD)
        self.kubectl("wait", "--for=delete", "--timeout=5m", "pod/longshore-paris-1", "pod/longshore-paris-2")
        until("the pod names the cause", lambda: "scaled_below_members" in self.kubectl("logs", "longshore-paris-0"))
        self.wait_until_ready("paris-0", is_ready=False)
        self.apply(THREE_PODS)
        self.wait_for_rollout()
        self.assertEqual(pull(self.registry(), LOGIN), manifest)
        push(self.registry(), LOGIN)
