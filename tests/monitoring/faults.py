"""One real fault for each alert. Most are then repaired as the runbook says."""

import os
import resource
import shutil
import signal
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from functools import partial
from pathlib import Path
from threading import Timer

import dashboards
import regions
import scans
from artifacts import ALPINE, DATABASE, advisory_file, apk, database, image
from local_cluster import cli, processes, run, start_node, stop, until
from peers import FaultyLink, Receiver, serve
from prometheus import ALERTS, JOBS, firing, query
from regions import HOSTS, configure, push, reload, request

PARIS, VIRGINIA, TOKYO = (f"{host}:5100" for host in HOSTS.values())
fired: set[str] = set()


@contextmanager
def fires(*names: str, repeat: Callable[[], object] = lambda: None, **labels: str) -> Iterator[None]:
    """The alerts are silent before the block, and fire in every job after it. `repeat` runs while waiting."""
    until(f"{names} to be silent", lambda: not any(firing(name, labels) for name in names))
    yield
    pending = {(name, job) for name in names for job in JOBS}

    def have_fired() -> bool:
        repeat()
        pending.difference_update((name, job) for name in names for job in firing(name, labels))
        assert not pending, pending
        return True

    until("alerts to fire", have_fired)
    fired.update(names)


def blob_file(region: str, digest: str) -> Path:
    def find() -> list[Path]:
        files = Path(region, "blobs").rglob(f"*{digest[-40:]}*")
        return [file for file in files if file.is_file()]

    until(f"{digest} in {region}", find)
    return max(find(), key=lambda file: file.stat().st_size)


def quota_fills_up() -> None:
    cli("policy set small --quota tags=1")
    with fires("QuotaAlmostFull", prefix="small", resource="tags"), fires("PushesBlocked"):
        push("paris", "small/app")
    cli("policy set small --quota tags=10")


def robot_nears_its_expiry() -> None:
    with fires("RobotExpiring", robot="nightly"):
        cli("robot create nightly --ttl 2d")
    cli("robot renew nightly")


def intermediate_certificate_nears_its_expiry() -> None:
    with fires("CertificateExpiring", instance=PARIS):
        regions.write_certificate(issuer_days=5)
        reload("paris")


def certificate_expires() -> None:
    with fires("CertificateExpired", instance=PARIS):
        regions.write_certificate(leaf_days=-1)
        regions.kill("paris")
        start_node("paris")
    regions.wait_until_ready()
    regions.write_certificate()
    reload("paris")


def uploads_are_abandoned() -> None:
    def abandon() -> None:
        request("virginia", "POST", "/v2/team/app/blobs/uploads/")

    with fires("RequestsThrottled", repeat=abandon, instance=VIRGINIA, cause="uploads"):
        configure("virginia", "upload.open_max", 2)
        reload("virginia")
    configure("virginia", "upload.open_max", 1024)
    reload("virginia")


def connections_use_up_file_descriptors() -> None:
    pid = processes["virginia"].pid
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    with ExitStack() as connections, fires("FileDescriptorsLow", instance=VIRGINIA):
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (500, limits[1]))
        for _ in range(370 - len(os.listdir(f"/proc/{pid}/fd"))):
            connection = connections.enter_context(socket.create_connection((HOSTS["virginia"], 5000), 30))
            connection.sendall(b"GET /v2/ HTTP/1.1\r\nHost: registry.example.com\r\n\r\n")
    resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)


def disks_and_a_webhook_receiver_fail() -> None:
    """These faults are independent and slow to show, so they run together."""
    cli("policy set hasty --durability local --yes")

    def traffic() -> None:
        push("paris", "hasty/app")
        request("tokyo", "POST", "/v2/team/app/blobs/uploads/")
        time.sleep(1)

    with (
        fires("BlobsUnderReplicated", instance=PARIS),
        fires("BackupFailing", "BackupOverdue"),
        fires("WebhookFailing", webhook="deploy"),
        fires("DiskAlmostFull", "StorageUnavailable", "HighErrorRate", "ReplicationStalled", "ReplicationLagging",
              repeat=traffic, instance=TOKYO),
    ):
        Receiver.status = 500
        run("mount", "--bind", "-o", "ro", "backups", "backups")
        cli("pause virginia")
        disk = os.statvfs("tokyo")
        # This leaves less than the reserve, but enough for the metadata.
        run("fallocate", "--length", str(disk.f_bavail * disk.f_frsize - 60 * 2**20), "tokyo/filler")
    assert not firing("ReplicationStalled", {"instance": VIRGINIA}), "a pause is not a fault"
    Receiver.status = 200
    run("umount", "--lazy", "backups")
    Path("tokyo/filler").unlink()
    cli("resume virginia")
    regions.wait_until_ready()


def receiver_rejects_events() -> None:
    with fires("WebhookEventsUndelivered", webhook="deploy"):
        Receiver.status = 422
        push("paris", "team/app")
    Receiver.status = 200
    until("the receiver to catch up", lambda: query("max(longshore_webhook_behind_events) == 0"))
    cli("webhook redeliver deploy")


def other_registries_are_down() -> None:
    with fires("UpstreamFailing", "ImportFailing", "MirrorFailing", "MirrorLagging"):
        cli("import resume old")
        cli("mirror resume team")
        push("paris", "team/app")
        request("paris", "GET", "/v2/hub/app/manifests/latest")
    for command in ["upstream remove hub --yes", "import cancel old", "mirror remove team"]:
        cli(command)


def site_stops_polling() -> None:
    with fires("SiteLagging", site="ship-7"):
        assert request("paris", "GET", "/v2/_events?site=ship-7&state=syncing") == 200
    cli("site remove ship-7 --yes")


def scans_lack_a_worker_and_then_a_good_database() -> None:
    advisories = advisory_file(["CVE-2099-0001", "CVE-2099-0002"])
    scans.push(DATABASE, database(advisories, age=timedelta(days=9)))
    cli("policy set scanned --scan on")
    with fires("ScanQueueStalled"):
        scans.push("scanned/app:v1", image(ALPINE | apk()))
    with fires("ScanDatabaseStale"):
        cli(f"scan database set {DATABASE}")
        scans.start_worker("scanned")
    with fires("ScanDatabaseRejected"):
        scans.push(DATABASE, database(advisory_file([])))
    scans.push(DATABASE, database(advisories))
    until("the repairs", lambda: not query('ALERTS{alertname=~"LongshoreScan.*"}'))
    cli("gate set scanned --deny high --pulls")
    cli("scan exception create CVE-2099-0001 scanned --ttl 1h --reason unreachable --yes")
    until("the gate to serve the image", lambda: "it passes" in cli("gate check scanned/app:v1").stdout)
    with fires("PullRefusalScheduled"):
        cli("scan exception remove CVE-2099-0001 scanned")
    cli("gate remove scanned --yes")
    stop("worker")


def only_replica_rots() -> None:
    cli("policy set single --durability local --placement paris --yes")
    blob = os.urandom(200_000)
    file = blob_file("paris", push("paris", "single/app", blob))
    with fires("BlobsLost", instance=PARIS), fires("ImagesUnavailable"):
        file.write_bytes(file.read_bytes().replace(blob[:16], bytes(16)))
        cli("sync --scrub --node 127.0.0.1:7000")
    push("paris", "single/app", blob)


def blob_files_are_deleted() -> None:
    digests = [push("virginia", "team/app", os.urandom(200_000)) for _ in range(20)]
    first, *others = [blob_file("virginia", digest) for digest in digests]

    def check_store() -> None:
        run("cluster-cli", "sync", "--node", "127.0.0.2:7000", code=None)

    with fires("CorruptionFound", repeat=check_store, instance=VIRGINIA):
        first.unlink()
    with fires("RepairPaused", repeat=check_store, instance=VIRGINIA):
        for file in others:
            file.unlink()
    cli("sync --confirm-loss --node 127.0.0.2:7000")


def lease_holder_freezes() -> None:
    def freeze_during_write() -> None:
        for series in query('longshore_read_lease_state{job="longshore", state="held"}')[:1]:
            holder = processes[series["metric"]["peer"]]
            holder.send_signal(signal.SIGSTOP)
            try:
                regions.upload(series["metric"]["region"], "team/app", os.urandom(100))
            finally:
                holder.send_signal(signal.SIGCONT)

    with fires("ReadLeaseUnstable", repeat=freeze_during_write):
        freeze_during_write()


def leaders_keep_freezing() -> None:
    def freeze_leader() -> None:
        for series in query('longshore_leader{job="longshore"} == 1')[:1]:
            leader = processes[series["metric"]["region"]]
            leader.send_signal(signal.SIGSTOP)
            time.sleep(2)
            leader.send_signal(signal.SIGCONT)

    with fires("FrequentElections", repeat=freeze_leader):
        freeze_leader()
    regions.wait_until_ready()


def majority_stalls_during_writes() -> None:
    def stalled_write() -> None:
        regions.wait_until_ready()
        for region in ("paris", "virginia"):
            processes[region].send_signal(signal.SIGSTOP)
            Timer(2.5, processes[region].send_signal, [signal.SIGCONT]).start()
        regions.upload("tokyo", "team/app", os.urandom(100))

    with fires("SlowWrites", repeat=stalled_write, instance=TOKYO):
        stalled_write()


def alerts_end_after_the_repairs() -> None:
    def is_silent() -> bool:
        alerts = query("ALERTS")
        assert not alerts, alerts
        return True

    until("all alerts to end", is_silent)


def nodes_crash_one_by_one() -> None:
    cli("backup keyless.backup")
    with fires("PeerUnreachable", peer="tokyo"):
        with fires("NodeDown", instance=TOKYO):
            regions.kill("tokyo")
        with fires("QuorumLost", instance=PARIS):
            regions.kill("virginia")
    with fires("MetricsAbsent"):
        regions.kill("paris")


def backup_is_restored_without_keys() -> None:
    with fires("SecretLost"):
        regions.destroy()
        run("longshore-node", "restore", "keyless.backup", "--region", "virginia", "--without-keys",
            "--config", "virginia.toml")
        start_node("virginia")
    regions.kill("virginia")
    shutil.rmtree("virginia")


def backup_is_restored_twice() -> None:
    """Neither machine runs while the other is restored, so the command cannot refuse."""
    machines = ("virginia", "tokyo")
    with fires("SplitBrain"):
        for name in machines:
            run("longshore-node", "restore", "keyless.backup", "--region", name, "--without-keys",
                "--config", f"{name}.toml")
        for name in machines:
            start_node(name)
    for name in machines:
        regions.kill(name)
        shutil.rmtree(name)


def node_starts_without_its_volume() -> None:
    with fires("NotReady", instance=TOKYO):
        regions.destroy()
        start_node("tokyo")
    regions.kill("tokyo")


def members_of_a_region_crash_one_by_one() -> None:
    """Uses a new cluster, in which the nodes named virginia and tokyo are members of one region."""
    os.environ["HOME"] = str(Path("members-home").resolve())
    region_of = {"paris": "paris", "virginia": "abroad", "tokyo": "abroad"}
    start_node("paris")
    until("paris", lambda: cli("init --open --node 127.0.0.1:7000 --region paris"))
    token = cli("token create --join --quiet --region abroad --uses 2").stdout.strip()
    for name in ("virginia", "tokyo"):
        start_node(name)
        join = f"join 127.0.0.1:7000 --node {HOSTS[name]}:7000 --region abroad --member {name} --token {token}"
        until(name, partial(cli, join))
    regions.wait_until_ready()
    dashboards.links_name_both_ends(region_of)
    with fires("RegionUnreachable", peer="abroad"):
        with fires("PeerUnreachable", peer="abroad", peer_member="tokyo"):
            regions.kill("tokyo")
        assert not firing("RegionUnreachable", {}), "one member is not the region"
        regions.kill("virginia")
    regions.kill("paris")
    for name in HOSTS:
        shutil.rmtree(name)


def link_corrupts_a_raft_entry() -> None:
    """Uses a new cluster without mTLS, which would detect the corruption."""
    serve("127.0.0.3", 7001, FaultyLink)
    configure("tokyo", "peer.address", "127.0.0.3:7001")
    os.environ["HOME"] = str(Path("second-home").resolve())
    for region, host in HOSTS.items():
        configure(region, "peer.insecure", True)
        start_node(region)
        command = "init" if region == "paris" else "join 127.0.0.1:7000"
        until(region, partial(cli, f"{command} --insecure --node {host}:7000 --region {region}"))
    regions.wait_until_ready()
    with fires("StateDiverged", repeat=lambda: push("paris", "bitflip0"), instance=TOKYO):
        push("paris", "bitflip0")


def every_alert_has_fired() -> None:
    assert fired == ALERTS, f"no fault for {ALERTS - fired}"
    assert "Evaluating rule failed" not in Path("prometheus.log").read_text()


CHECKS = [
    quota_fills_up,
    robot_nears_its_expiry,
    intermediate_certificate_nears_its_expiry,
    certificate_expires,
    lease_holder_freezes,
    leaders_keep_freezing,
    majority_stalls_during_writes,
    uploads_are_abandoned,
    blob_files_are_deleted,
    disks_and_a_webhook_receiver_fail,
    receiver_rejects_events,
    other_registries_are_down,
    site_stops_polling,
    scans_lack_a_worker_and_then_a_good_database,
    only_replica_rots,
    connections_use_up_file_descriptors,
    alerts_end_after_the_repairs,
    nodes_crash_one_by_one,
    backup_is_restored_without_keys,
    backup_is_restored_twice,
    node_starts_without_its_volume,
    members_of_a_region_crash_one_by_one,
    link_corrupts_a_raft_entry,
    every_alert_has_fired,
]
