"""Pods that are cut off or lose their volumes."""

from client import pull, push
from control_plane import HELMS
from local_cluster import run, until
from release import LOGIN, ONE_POD, SECOND_REGION, THREE_PODS, ReleaseTest


class Faults(ReleaseTest):
    def test_cut_off_pod_leaves_the_service_and_returns(self) -> None:
        self.deploy("paris", THREE_PODS, "--wait")
        self.wait_until_healthy()
        # The kubelet and clients still reach the pod, so it must notice the fault itself.
        for chain in ("INPUT", "OUTPUT"):
            self.iptables("paris-0", f"--append {chain} --protocol tcp --dport 7000 --jump DROP")
        self.wait_until_ready("paris-0", is_ready=False)
        with self.traffic():
            manifest = push(self.registry(), LOGIN)
            self.iptables("paris-0", "--flush")
            self.wait_until_ready("paris-0")
        self.assertEqual(pull(self.address("paris-0"), LOGIN), manifest)

    def test_voters_whose_pods_are_deleted_together_restart_in_turn(self) -> None:
        self.deploy("paris", THREE_PODS, "--wait")
        self.wait_until_healthy()
        old = {pod["metadata"]["uid"] for pod in self.get("pods")["items"]}
        # A rollout does this to the pods of a cordoned region.
        self.kubectl("delete", "pods", "--all", "--wait=false")
        running: list[int] = []

        def are_replaced() -> bool:
            pods = self.get("pods")["items"]
            states = [status["state"] for pod in pods for status in pod["status"].get("containerStatuses", [])]
            running.append(sum("running" in state for state in states))
            return old.isdisjoint(pod["metadata"]["uid"] for pod in pods)

        until("every pod is new", are_replaced)
        self.assertEqual(min(running), 2)
        self.wait_until_healthy()

    def test_pod_with_a_lost_volume_replaces_itself(self) -> None:
        self.deploy("paris", THREE_PODS, "--wait")
        self.wait_until_healthy()
        manifest = push(self.registry(), LOGIN)
        self.lose_volumes("paris-0")
        with self.traffic():
            self.wait_until_ready("paris-0")
            self.wait_until_healthy()
        self.assertEqual(pull(self.address("paris-0"), LOGIN), manifest)
        self.assertEqual(self.members(), ["paris", "paris-1", "paris-2"])

    def test_pod_that_held_a_last_replica_does_not_replace_itself(self) -> None:
        self.deploy("paris", THREE_PODS, "--wait")
        self.deploy("tokyo", SECOND_REGION, "--wait")
        self.wait_until_healthy()
        self.cli("policy", "set", "app", "--placement=tokyo", "--residency=strict", pod="tokyo-0")
        push(self.registry("tokyo"), LOGIN)
        self.lose_volumes("tokyo-0")
        self.assert_bootstrap_is_blocked("tokyo-0", "last replica")

    def test_loss_of_every_volume_creates_no_empty_registry(self) -> None:
        pods = [f"paris-{number}" for number in range(3)]
        self.apply(THREE_PODS)
        self.wait_for_rollout()
        self.lose_volumes(*pods)
        # Argo CD applies the manifests again, which must not erase the cluster record.
        self.apply(THREE_PODS)
        for pod in pods:
            self.assert_bootstrap_is_blocked(pod, "already created")

    def test_reinstall_without_the_volume_creates_no_empty_registry(self) -> None:
        self.deploy("paris", ONE_POD, "--wait")
        run(HELMS[0], "uninstall", "paris", "--namespace", self.namespace)
        self.kubectl("delete", "pvc", "--all")
        self.deploy("paris", ONE_POD)
        self.assert_bootstrap_is_blocked("paris-0", "already created")
