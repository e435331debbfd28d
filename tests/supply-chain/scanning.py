"""Checks scanning in three regions, with real Trivy and an invented advisory database."""

import gzip
import json
import os
import re
import shutil
import socket
from datetime import timedelta
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from artifacts import (
    ALPINE,
    CONFIG,
    DATABASE,
    LAYER,
    Artifact,
    Json,
    advisory_file,
    apk,
    artifact,
    create_robot,
    database,
    image,
    image_of_layer,
    index,
    java_database,
    npm,
    packed_database,
    push,
    send,
)
from image_kinds import MAVEN_JAR
from local_cluster import (
    Check,
    CommandFailed,
    add_region,
    cli,
    main,
    processes,
    run,
    start,
    start_node,
    stop,
    until,
)

REGIONS = {"paris": 1, "tokyo": 2, "virginia": 3}
CONFIGURATION = 'reads.pull_count_interval = "1s"'
FIRST = ["CVE-2099-0001", "CVE-2099-0002", "CVE-2099-0004", "CVE-2099-0011", "CVE-2099-0012"]
SECOND = [*FIRST, "CVE-2099-0003"]
APP = image(ALPINE | apk() | npm())
# Runs the real Trivy. It first records what it can see, and waits or crashes if a file with the image's name says so.
WRAPPER = """#!/bin/sh
echo "$1 $3 $5 secret=$(cat {folder}/scanner.secret) links=$(ip -o link show up | wc -l)" >>{folder}/trivy.calls
while [ -e "{folder}/hold-$3" ]; do sleep 0.1; done
[ ! -e "{folder}/crash-$3" ] || {{ echo "panic: invented crash" >&2 && exit 2; }}
exec {trivy} "$@"
"""


def report(arguments: str) -> Any:
    """An incomplete answer is printed too, and only it may fail."""
    done = cli(f"{arguments} --json", code=None)
    answer = json.loads(done.stdout or "{}")
    if done.returncode != 0 and not answer.get("partial"):
        raise CommandFailed(f"{arguments}: {done.stderr}")
    return answer


def start_worker(node: int = 2, *options: str) -> None:
    login = ("--username=scanner", "--password-file=scanner.secret")
    registry = f"--registry=http://127.0.0.{node}:5000"
    # As under the systemd unit, the worker's files are on a nosuid mount.
    nosuid = ("unshare", "--mount", "sh", "-c", 'mount --bind -o nosuid "$TMPDIR" "$TMPDIR" && exec "$@"', "sh")
    start("worker", *nosuid, "cluster-cli", "scan", "worker", registry, *login, "--trivy=./wrapper", *options)


def catalogs(content: Artifact) -> int:
    """How often Trivy has started to read the image."""
    return Path("trivy.calls").read_text().count(f"image {layout_name(content)} cyclonedx ")


def layout_name(content: Artifact) -> str:
    return content.digest.replace(":", "-")


def result(name: str) -> Json:
    until(f"the scan of {name}", lambda: report(f"scan show {name}")["status"] not in ("pending", "not_scanned"))
    return report(f"scan show {name}")


def advisories(scan: Json) -> set[str]:
    return {finding["advisory"] for finding in scan["items"]}


def scan_of(name: str, content: Artifact) -> Json:
    push(name, content)
    return result(name)


def is_idle() -> bool:
    status = report("scan status")
    return status["queued_images"] + status["queued_rescans"] == 0 and not status["backfilling"]


def await_database(content: Artifact) -> None:
    until("the new database", lambda: report("scan database show")["database"]["digest"] == content.digest)
    until("an empty queue", is_idle)


def activate(ids: list[str]) -> None:
    content = database(advisory_file(ids))
    push(DATABASE, content)
    await_database(content)


def blob_requests() -> int:
    count = 0
    for node in REGIONS.values():
        with urlopen(f"http://127.0.0.{node}:5100/metrics") as response:
            pattern = r'^longshore_http_requests_total\{.*route="blobs".*\} (\d+)'
            count += sum(map(int, re.findall(pattern, response.read().decode(), re.MULTILINE)))
    return count


def stored_findings(region: str = "tokyo") -> dict[Path, set[str]]:
    """The advisories in each findings document on the region's disk."""
    documents = {}
    for path in Path(region, "blobs").rglob("*"):
        try:
            content = gzip.decompress(path.read_bytes())
        except (OSError, EOFError):
            continue
        if content.startswith(b'[{"advisory"'):
            documents[path] = {finding["advisory"] for finding in json.loads(content)}
    return documents


def cluster_starts_with_a_database_and_an_isolated_worker() -> None:
    for region, node in REGIONS.items():
        add_region(node, region, CONFIGURATION)
    create_robot("ci", "all", "")
    create_robot("scanner", "scan", "team")
    create_robot("outsider", "pull", "other")
    Path("wrapper").write_text(WRAPPER.format(folder=Path.cwd(), trivy=shutil.which("trivy")))
    Path("wrapper").chmod(0o755)
    # Trivy would obey both, if the worker passed on its directory and its environment.
    Path(".trivyignore").write_text("\n".join(SECOND))
    os.environ.update(TRIVY_SEVERITY="LOW", TMPDIR=str(Path.cwd()))
    cli("policy set team --scan on")
    cli(f"scan database set {DATABASE}")
    start_worker()
    activate(FIRST)
    assert [worker["isolation"] for worker in report("scan status")["workers"]] == ["namespaces"]
    assert all(call.endswith(" secret= links=0") for call in Path("trivy.calls").read_text().splitlines())


def worker_says_how_to_install_trivy_and_refuses_a_wrong_secret() -> None:
    worker = "scan worker --registry http://127.0.0.1:5000 --password-file"
    assert "install Trivy" in cli(f"{worker} scanner.secret --trivy absent", code=1).stderr
    # Like a release before 0.68.
    Path("old").write_text('#!/bin/sh\necho \'{"Version": "dev"}\'\n[ "$1" != image ] || echo x >cache/db/trivy.db\n')
    Path("old").chmod(0o755)
    assert "0.68 or later" in cli(f"{worker} scanner.secret --trivy ./old", code=1).stderr
    assert "HTTP 401" in cli(f"{worker} outsider.secret", code=1).stderr


def digest_in_two_repositories_is_catalogued_once_and_not_counted_as_pulled() -> None:
    push("team/api:v1", APP)
    push("team/web:v1", APP, node=3)
    for name in ("team/api:v1", "team/web:v1"):
        assert advisories(result(name)) == {"CVE-2099-0001", "CVE-2099-0002"}
    assert catalogs(APP) == 1
    assert "\x1b" not in cli("scan show team/api:v1").stdout
    assert "libdemo" in cli("scan show team/web:v1 --sbom").stdout
    # The worker reads from tokyo. Once this pull is counted there, so are the worker's.
    assert send("GET", "/v2/team/api/manifests/v1", node=2)[0] == 200
    until("the pull", lambda: pulls("team/api") > 0)
    assert [pulls("team/api"), pulls("team/web")] == [1, 0]


def pulls(repository: str) -> int:
    totals = report(f"tags list {repository}")["items"][0]["image"]["pulls"]
    return int(totals["pulls"] + totals["checks"])


def search_names_the_region_of_the_pull_and_hides_other_tenants() -> None:
    search = "scan find CVE-2099-0001 --used 7d"
    until("the search", lambda: report(search)["total"] > 0)
    [found] = report(search)["items"]
    assert (found["repository"], [use["region"] for use in found["used"]]) == ("team/api", ["tokyo"])
    status, body = send("GET", "/api/v1/scan/findings?advisory=CVE-2099-0001", account="outsider")
    assert status == 200 and json.loads(body)["total"] == 0 and b"team" not in body, body
    assert send("GET", "/api/v1/repositories/team%2Fapi/images/v1/scan", account="outsider")[0] == 404


def new_database_adds_a_finding_everywhere_without_reading_a_layer() -> None:
    assert send("GET", "/v2/team/web/manifests/v1", node=3)[0] == 200
    until("the pull", lambda: pulls("team/web") > 0)
    requests = blob_requests()
    assert requests > 0
    # The tag moves again while the worker is busy with the first database.
    push(DATABASE, database(advisory_file(FIRST)))
    activate(SECOND)
    for node in REGIONS.values():
        for name in ("team/api:v1", "team/web:v1"):
            command = f"scan show {name} --endpoint 127.0.0.{node}:7000"
            until(command, lambda command=command: "CVE-2099-0003" in advisories(report(command)))
    assert (blob_requests(), catalogs(APP)) == (requests, 1)

    def events() -> list[str]:
        lines = cli("events --kind vulnerability-found --json").stdout.splitlines()
        return sorted(re.findall(r"team/[a-z]+", line)[0] for line in lines if "CVE-2099-0003" in line)

    until("the events", lambda: len(events()) >= 2)
    documents = stored_findings()
    activate([*SECOND, "CVE-2099-0005"])
    assert stored_findings() == documents
    assert events() == ["team/api", "team/web"]


def collection_frees_replaced_findings() -> None:
    current = {"CVE-2099-0001", "CVE-2099-0002", "CVE-2099-0003"}
    assert current - {"CVE-2099-0003"} in stored_findings().values()
    cli("policy set '' --gc-grace 1s")
    until("the collection", lambda: cli("gc run") and list(stored_findings().values()) == [current])
    cli("policy set '' --gc-grace 24h")
    assert advisories(result("team/api:v1")) == current


def empty_corrupt_and_older_databases_are_rejected() -> None:
    active = report("scan database show")["database"]["digest"]
    content = advisory_file(SECOND)
    for reason, candidate in {
        "no advisories": database(advisory_file([])),
        "trivy.db is corrupt": database(content[:8192] + bytes(len(content) - 8192)),
        "no trivy.db": packed_database("db", {"README": ""}),
        "built before": database(content, age=timedelta(days=1)),
    }.items():
        push(DATABASE, candidate)
        until(reason, lambda reason=reason: reason in report("scan database show")["database"]["rejection"])
        assert report("scan database show")["database"]["digest"] == active
    activate(SECOND)


def every_platform_is_scanned_and_a_pushed_sbom_is_ignored() -> None:
    children = {"amd64": image(ALPINE | apk("2.0-r0")), "arm64": image(ALPINE | apk(), "arm64")}
    for child in children.values():
        push("team/multi", child)
    sbom = json.dumps({"bomFormat": "CycloneDX", "specVersion": "1.6", "components": []}).encode()
    media_type = "application/vnd.cyclonedx+json"
    push("team/multi", artifact(media_type, b"{}", media_type, sbom, subject=children["arm64"].descriptor))
    scan = scan_of("team/multi:v1", index(children))
    assert scan["status"] == "scanned" and not scan["clean"], scan
    assert {tuple(finding["platforms"]) for finding in scan["items"]} == {("linux/arm64",)}
    assert result(f"team/multi@{children['amd64'].digest}")["clean"]


def what_trivy_skips_is_never_clean() -> None:
    fedora = {"etc/os-release": "ID=fedora\nVERSION_ID=40\n"}
    helm = "application/vnd.cncf.helm."
    future = {"etc/alpine-release": "3.99.0\n", "etc/os-release": "ID=alpine\nVERSION_ID=3.99.0\n"}
    conda = {"opt/conda/envs/app/conda-meta/demo-1.0-0.json": json.dumps({"name": "demo", "version": "1.0"})}
    cases = {
        "unknown-release": (image(future | apk()), "incomplete"),
        "end-of-life": (image({"etc/alpine-release": "3.10.9\n"} | apk()), "incomplete"),
        "unknown-distribution": (image({"usr/lib/os-release": "ID=arch\n"} | npm("2.0.0")), "incomplete"),
        "unread-database": (image(ALPINE | apk("2.0-r0") | {"nix/store/demo/bin/demo": "x"}), "incomplete"),
        "conda": (image(conda), "incomplete"),
        "no-release-files": (image(apk()), "no_packages"),
        "only-libraries-match": (image(apk() | npm("2.0.0")), "incomplete"),
        "no-package-database": (image(fedora | npm("2.0.0")), "incomplete"),
        "chart": (artifact(f"{helm}config.v1+json", b"{}", f"{helm}chart.content.v1.tar+gzip", b"x"), "unsupported"),
    }
    for name, (content, _) in cases.items():
        push(f"team/odd:{name}", content)
    for name, (_, status) in cases.items():
        scan = result(f"team/odd:{name}")
        assert (scan["status"], scan["clean"]) == (status, False), (name, scan)


def scratch_and_distroless_images_are_clean() -> None:
    package = "Package: base\nVersion: 1.0\nArchitecture: amd64\n"
    distroless = {"etc/debian_version": "90.0\n", "var/lib/dpkg/status.d/base": package}
    for name, files in {"scratch": {}, "distroless": distroless}.items():
        scan = scan_of(f"team/minimal:{name}", image(files | npm("2.0.0")))
        assert scan["clean"], (name, scan)


def lost_source_needs_an_operator_and_ends_the_coverage() -> None:
    python = {"app/demo-1.0.dist-info/METADATA": "Name: demo\nVersion: 1.0\n"}
    activate([*SECOND, "CVE-2099-0013"])
    assert scan_of("team/python:v1", image(python))["clean"]
    smaller = database(advisory_file(SECOND))
    push(DATABASE, smaller)
    until("the rejection", lambda: "`pip::test` is missing" in report("scan database show")["database"]["rejection"])
    assert result("team/python:v1")["clean"]
    cli(f"scan database accept {smaller.digest}")
    await_database(smaller)
    scan = result("team/python:v1")
    assert scan["status"] == "incomplete" and "pip packages" in scan["reason"], scan


def layer_url_is_never_followed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        complete = artifact(CONFIG, APP.blobs[0], LAYER.replace("layer.", "layer.nondistributable."), b"elsewhere")
        manifest = json.loads(complete.manifest)
        manifest["layers"][0]["urls"] = [f"http://127.0.0.1:{listener.getsockname()[1]}/layer"]
        scan = scan_of("team/odd:foreign", Artifact(json.dumps(manifest).encode(), complete.blobs[:1]))
        assert scan["status"] == "incomplete", scan
        listener.setblocking(False)
        try:
            listener.accept()
        except BlockingIOError:
            return
        raise AssertionError("the layer's URL was contacted")


def jar_is_incomplete_until_there_is_a_java_database() -> None:
    scan = scan_of("team/java:v1", image({"app/lib-1.0.jar": MAVEN_JAR} | npm()))
    assert (scan["status"], advisories(scan)) == ("incomplete", {"CVE-2099-0002"}), scan
    generation = report("scan database show")["database"]["generation"]
    push("tools/trivy-java-db:1", java_database())
    cli(f"scan database set {DATABASE} --java tools/trivy-java-db:1")
    until("the Java database", lambda: report("scan database show")["database"]["generation"] > generation)
    until("the second scan", lambda: result("team/java:v1")["status"] == "scanned")
    assert advisories(result("team/java:v1")) == {"CVE-2099-0002", "CVE-2099-0004"}


def crash_and_bomb_fail_three_times_while_other_jobs_continue() -> None:
    stop("worker")
    start_worker(2, "--memory=400MiB")
    crashing = image(npm("1.0.1"))
    Path(f"crash-{layout_name(crashing)}").touch()
    bomb = image({"app/node_modules/bomb/package.json": b'"' + b"a" * (300 << 20)})
    cases = {"invented crash": crashing, "--memory": bomb, "failed to analyze": image_of_layer(b"no tar file" * 100)}
    for content in cases.values():
        push("team/bad", content)
    assert scan_of("team/bad:good", image(npm("1.0.2")))["status"] == "scanned"
    for reason, content in cases.items():
        scan = result(f"team/bad@{content.digest}")
        assert scan["status"] == "failed" and reason in scan["reason"], scan
        assert catalogs(content) == 3
    stop("worker")
    start_worker()


def start_held_scan(tag: str, content: Artifact) -> Path:
    hold = Path(f"hold-{layout_name(content)}")
    hold.touch()
    push(f"team/held:{tag}", content)
    until("the scan's start", lambda: catalogs(content) == 1)
    return hold


def stopped_or_killed_worker_loses_no_job() -> None:
    hold = start_held_scan("stopped", image(npm("1.0.3")))
    stop("worker")
    assert not list(Path().glob("longshore-scan-*"))
    hold.unlink()
    start_worker()
    assert result("team/held:stopped")["status"] == "scanned"
    hold = start_held_scan("killed", image(npm("1.0.4")))
    processes["worker"].kill()
    stop("worker")
    [abandoned] = Path().glob("longshore-scan-*")
    start_worker()
    until("the removal of the killed worker's files", lambda: not abandoned.exists())
    hold.unlink()
    # A new database ends the lease, which would otherwise last for minutes.
    activate(SECOND)
    assert result("team/held:killed")["status"] == "scanned"


def killed_leader_loses_no_job() -> None:
    content = image(npm("1.0.5"))
    cli("transfer-leader tokyo")
    hold = start_held_scan("leader", content)
    processes["tokyo"].kill()
    stop("tokyo")
    hold.unlink()
    start_node("tokyo")
    assert (result("team/held:leader")["status"], catalogs(content)) == ("scanned", 1)


def second_cluster_scans_with_an_exported_database() -> None:
    cli("export tools/trivy-db --output exported")
    for name in ("worker", *REGIONS):
        stop(name)
    # This takes the first node's address, so that it initializes a cluster.
    os.environ["LONGSHORE_HOME"] = str(Path("second-home").resolve())
    add_region(1, "oslo", f'import.directories = ["{Path.cwd()}"]')
    create_robot("ci", "all", "")
    create_robot("scanner", "scan", "team")
    cli(f"import start database --from {Path('exported').resolve()} --wait")
    cli(f"scan database set {DATABASE}")
    cli("policy set team --scan on")
    start_worker(1)
    assert "CVE-2099-0003" in advisories(scan_of("team/api:v1", APP))


def scans_are_repeated_after_a_total_loss() -> None:
    Path("oslo.key").write_text(os.urandom(32).hex())
    cli("backup oslo.backup --key-file oslo.key")
    cli("export / --output everything")
    for name in ("worker", "oslo"):
        stop(name)
    shutil.rmtree("oslo")
    run("longshore-node", "restore", "oslo.backup", "--region=oslo", "--key-file=oslo.key", "--config=oslo.toml")
    start_node("oslo")
    until("oslo", lambda: cli("wait --for ready=oslo"))
    cli(f"import start restore --restore --from {Path('everything').resolve()} --wait")
    cli("import finish restore")
    assert not advisories(report("scan show team/api:v1"))
    start_worker(1)
    cli("scan retry '' --all")
    until("the findings", lambda: "CVE-2099-0003" in advisories(report("scan show team/api:v1")))
    # The findings have their old digest, so they are readable before the new scan is committed.
    until("the SBOM", lambda: "libdemo" in cli("scan show team/api:v1 --sbom").stdout)
    until("a healthy cluster", lambda: cli("status --check"))


def dev_scans_with_trivy_and_starts_without_it() -> None:
    for name in ("worker", "oslo"):
        stop(name)
    dev = (str(shutil.which("cluster-cli")), "dev", "--scan", "--regions=1", "--http-port=5000", "--peer-port=7000")
    start("dev-without-trivy", "env", "PATH=/nonexistent", *dev)
    until("dev", lambda: "\nready\n" in Path("dev-without-trivy.log").read_text())
    assert "install Trivy" in Path("dev-without-trivy.log").read_text()
    stop("dev-without-trivy")
    start("dev", *dev)
    until("dev", lambda: "\nready\n" in Path("dev.log").read_text())
    create_robot("ci", "all", "")
    push(DATABASE, database(advisory_file(FIRST)))
    cli(f"scan database set {DATABASE}")
    push("app:v1", APP)
    cli("wait --for scanned=app:v1")
    assert "CVE-2099-0001" in advisories(result("app:v1"))
    stop("dev")


CHECKS: list[Check] = [
    cluster_starts_with_a_database_and_an_isolated_worker,
    worker_says_how_to_install_trivy_and_refuses_a_wrong_secret,
    digest_in_two_repositories_is_catalogued_once_and_not_counted_as_pulled,
    search_names_the_region_of_the_pull_and_hides_other_tenants,
    new_database_adds_a_finding_everywhere_without_reading_a_layer,
    collection_frees_replaced_findings,
    empty_corrupt_and_older_databases_are_rejected,
    every_platform_is_scanned_and_a_pushed_sbom_is_ignored,
    what_trivy_skips_is_never_clean,
    scratch_and_distroless_images_are_clean,
    lost_source_needs_an_operator_and_ends_the_coverage,
    layer_url_is_never_followed,
    jar_is_incomplete_until_there_is_a_java_database,
    crash_and_bomb_fail_three_times_while_other_jobs_continue,
    stopped_or_killed_worker_loses_no_job,
    killed_leader_loses_no_job,
    second_cluster_scans_with_an_exported_database,
    scans_are_repeated_after_a_total_loss,
    dev_scans_with_trivy_and_starts_without_it,
]

if __name__ == "__main__":
    main(("scanning", check) for check in CHECKS)
