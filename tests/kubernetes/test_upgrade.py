"""Releases without a pre-shared secret, and the rolling upgrade from the previous release."""

import re
from datetime import UTC, datetime, timedelta

import images
import machine
from client import pull, push
from control_plane import PREVIOUS_RELEASE, Object, previous_chart
from local_cluster import until
from release import BOOTSTRAP, LOGIN, ReleaseTest, secret
from sandbox import WORK

PREVIOUS_IMAGE = {"image": {"tag": PREVIOUS_RELEASE}}
CURRENT_IMAGE = {"image": {"tag": images.VERSION}}


def init_within(hours: int) -> Object:
    deadline = datetime.now(UTC) + timedelta(hours=hours)
    return {"replicas": 3, "bootstrap": {"mode": "init", "initBefore": f"{deadline:%Y-%m-%dT%H:%M:%SZ}"}}


def join_with_token(test: ReleaseTest) -> None:
    test.wait_until_ready("paris-0")
    token = test.cli("token", "create", "--join", "--quiet", "--region=paris", "--uses=2")
    test.create(secret("longshore-paris-join", {"token": token}))
    test.refresh_mounts()
    test.wait_for_rollout()
    test.add_account()
    test.wait_until_healthy()


def init_as_printed(test: ReleaseTest, notes: str) -> None:
    [arguments] = re.findall(r"exec longshore-paris-0 -- cluster-cli (init .*)", notes)
    until("the cluster is created", lambda: test.cli(*arguments.split()))
    test.wait_for_rollout()
    test.add_account()


class WithoutSecret(ReleaseTest):
    def test_default_values_serve_after_the_printed_command(self) -> None:
        init_as_printed(self, self.deploy("paris", {}))
        self.assertEqual(push(self.registry(), LOGIN), pull(self.registry(), LOGIN))

    def test_pods_join_with_a_token_and_then_prevent_a_second_cluster(self) -> None:
        self.deploy("paris", init_within(1))
        join_with_token(self)
        manifest = push(self.registry(), LOGIN)
        self.lose_volumes("paris-0")
        self.assert_bootstrap_is_blocked("paris-0")
        self.assertEqual(pull(self.registry(), LOGIN), manifest)

    def test_no_cluster_is_created_after_the_deadline(self) -> None:
        self.deploy("paris", init_within(-1))
        self.assert_bootstrap_is_blocked("paris-0")

    def test_release_adopts_the_secret_and_grows(self) -> None:
        init_as_printed(self, self.deploy("paris", {}))
        manifest = push(self.registry(), LOGIN)
        for values in ({"bootstrap": BOOTSTRAP | {"mode": "auto"}}, {"replicas": 3}):
            self.deploy("paris", values, "--reset-then-reuse-values")
            self.wait_for_rollout()
        self.assertEqual(pull(self.address("paris-2"), LOGIN), manifest)
        self.assertEqual(self.members(), ["paris", "paris-1", "paris-2"])


class Upgrade(ReleaseTest):
    @classmethod
    def setUpClass(cls) -> None:
        assert (WORK / "previous").exists(), f"programs are missing: run .ci/build-release {PREVIOUS_RELEASE}"
        machine.start()
        machine.load(images.longshore_from(WORK / "previous", f"images.example.com/longshore:{PREVIOUS_RELEASE}"))

    def test_rolling_upgrade_fails_no_client(self) -> None:
        self.deploy("paris", init_within(1) | PREVIOUS_IMAGE, chart=previous_chart())
        join_with_token(self)
        self.kubectl("delete", "secret", "longshore-paris-join")
        with self.traffic():
            self.deploy("paris", init_within(-1) | CURRENT_IMAGE, "--reuse-values", "--wait")
            self.wait_for_rollout()
        self.wait_until_healthy()
        running = self.kubectl("get", "pods", "--output=jsonpath={.items[*].spec.containers[0].image}")
        self.assertEqual(running.split(), [images.LONGSHORE] * 3)
