"""Compares the findings with those of `trivy image`: after the first scan, after a rescan, and with a new Java database."""

import json
import shutil
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from artifacts import (
    DATABASE,
    Artifact,
    bolt_file,
    create_robot,
    database,
    install_database,
    java_database,
    npm,
    push,
    send,
    trivy_image,
)
from image_kinds import (
    BARE_JAR,
    ESM,
    UBUNTU,
    UNAFFECTED,
    VULNERABLE,
    deb,
    entries,
    layered,
)
from local_cluster import (
    DEADLINE_S,
    Check,
    CommandFailed,
    add_region,
    cli,
    main,
    start,
    stop,
    until,
)

JAVA_DATABASE = "tools/trivy-java-db:1"
# The last two share a package set.
BARE_JARS = {
    "only-jar": layered({"a.jar": BARE_JAR}),
    "jar-and-node": layered({"a.jar": BARE_JAR}, npm("2.0.0")),
    "jar-and-node-again": layered({"b.jar": BARE_JAR}, npm("2.0.0")),
}
KINDS = VULNERABLE | UNAFFECTED | BARE_JARS
# Trivy's name for each field of a finding.
FIELDS = {
    "advisory": "VulnerabilityID",
    "package": "PkgName",
    "version": "InstalledVersion",
    "fixed_version": "FixedVersion",
    "severity": "Severity",
}
Findings = set[tuple[str, ...]]


def report(arguments: str) -> Any:
    """An incomplete answer is printed too, and only it may fail."""
    done = cli(f"{arguments} --json", code=None)
    answer = json.loads(done.stdout or "{}")
    if done.returncode != 0 and not answer.get("partial"):
        raise CommandFailed(f"{arguments}: {done.stderr}")
    return answer


def start_worker(build: str) -> None:
    """Each `build` is another program with the version `dev`."""
    script = f'#!/bin/sh\n# {build}\necho "$3 $5" >>{Path.cwd()}/trivy.calls\nexec {shutil.which("trivy")} "$@"\n'
    Path("wrapper").write_text(script)
    Path("wrapper").chmod(0o755)
    options = ("--registry=http://127.0.0.1:5000", "--password-file=scanner.secret", "--trivy=./wrapper")
    start("worker", "cluster-cli", "scan", "worker", *options)


def images_read() -> set[str]:
    calls = Path("trivy.calls").read_text()
    return {name for name, content in KINDS.items() if content.digest.replace(":", "-") in calls}


def await_scans(generation: int) -> None:
    """The deadline applies to each run of Trivy, because a database causes dozens."""
    calls = Path("trivy.calls")
    for _ in range(1000):
        status = report("scan status")
        is_busy = status["queued_images"] or status["queued_rescans"] or status["backfilling"]
        if status["database"]["generation"] >= generation and not is_busy:
            return
        assert time.time() - calls.stat().st_mtime < DEADLINE_S, f"the scans have stalled: {status}"
        time.sleep(1)
    raise AssertionError("the scans do not end")


def update(name: str, content: Artifact) -> None:
    """Gives a database to the cluster and to `trivy image`, and forgets which images were read."""
    generation = report("scan status")["database"]["generation"]
    Path("trivy.calls").write_text("")
    install_database("java-db" if name == JAVA_DATABASE else "db", content)
    push(name, content)
    await_scans(generation + 1)


def compare(name: str) -> Findings:
    results = json.loads(trivy_image(f"team/kinds:{name}")).get("Results", [])
    found = [finding for result in results for finding in result.get("Vulnerabilities", [])]
    theirs = {tuple(finding.get(field, "").lower() for field in FIELDS.values()) for finding in found}
    scan = report(f"scan show team/kinds:{name}")
    ours = {tuple((finding[field] or "").lower() for field in FIELDS) for finding in scan["items"]}
    assert scan["status"] in ("scanned", "incomplete") and ours == theirs, (name, theirs, scan)
    return ours


def vulnerable(names: Iterable[str]) -> set[str]:
    """Compares these kinds, and returns those with findings."""
    with ThreadPoolExecutor(2) as pool:
        return {name for name, findings in pool.map(lambda name: (name, compare(name)), names) if findings}


def first_scans_equal_trivy_image() -> None:
    add_region(1, "paris", 'reads.pull_count_interval = "1s"')
    create_robot("ci", "all", "")
    create_robot("scanner", "scan", "team")
    cli("policy set team --scan on")
    for name, content in KINDS.items():
        push(f"team/kinds:{name}", content)
    install_database("java-db", java_database())
    push(JAVA_DATABASE, java_database())
    cli(f"scan database set {DATABASE} --java {JAVA_DATABASE}")
    start_worker("first")
    update(DATABASE, database(bolt_file(entries("CVE-2098"))))
    assert vulnerable(KINDS) == set(VULNERABLE)


def rescans_equal_trivy_image_and_read_no_layer() -> None:
    update(DATABASE, database(bolt_file(entries("CVE-2099"))))
    assert vulnerable(KINDS) == set(VULNERABLE)
    assert not images_read()


def new_java_database_identifies_archives_and_sends_an_event() -> None:
    push("team/used:v1", BARE_JARS["jar-and-node"])
    assert send("GET", "/v2/team/used/manifests/v1")[0] == 200
    until("the pull", lambda: report("tags list team/used")["items"][0]["image"]["pulls"]["pulls"])
    update(JAVA_DATABASE, java_database(BARE_JAR))
    assert vulnerable(BARE_JARS) == set(BARE_JARS)
    assert images_read() == {"java", *BARE_JARS}
    until("the event", lambda: "team/used" in cli("events --kind vulnerability-found --json").stdout)


def other_build_without_a_version_scans_again() -> None:
    cli("policy set team/kinds --scan off --yes")
    stop("worker")
    Path("trivy.calls").write_text("")
    start_worker("second")
    until("the second scan", lambda: "jar-and-node" in images_read())


def ubuntu_pro_without_its_own_source_gets_the_ordinary_findings() -> None:
    # Trivy does not know the first release, and considers the second one ended. `trivy image` finds nothing in either.
    statuses = {"90.04": "scanned", "20.04": "incomplete"}
    for name in ("CVE-2095", "CVE-2096"):
        update(DATABASE, database(bolt_file(entries(name))))
        for version, status in statuses.items():
            # The second push changes nothing, so its findings come from a rescan.
            push(f"team/pro:{version}", layered({"etc/lsb-release": UBUNTU.format(version)}, ESM, deb()))
            await_scans(0)
            scan = report(f"scan show team/pro:{version}")
            assert (scan["status"], [item["advisory"][:8] for item in scan["items"]]) == (status, [name]), scan


def large_analysis_is_rescanned_and_descriptions_count_for_no_limit() -> None:
    # The analysis exceeds the shared cache template, and Trivy's report has 80 MB.
    packages = [{"name": f"team/large-{number}", "version": "1.0.0"} for number in range(5000)]
    push("team/large:v1", layered({"vendor/composer/installed.json": json.dumps({"packages": packages})}))
    cli("wait --for scanned=team/large:v1")
    versions = json.dumps({"VulnerableVersions": ["<2.0.0"]})
    advisories = [["composer::test", package["name"], "CVE-2097-1", versions] for package in packages]
    details = ["vulnerability", "CVE-2097-1", json.dumps({"Severity": "LOW", "Description": "a" * 16_000})]
    update(DATABASE, database(bolt_file([*entries("CVE-2099"), *advisories, details])))
    assert report("scan show team/large:v1")["total"] == len(packages)


CHECKS: list[Check] = [
    first_scans_equal_trivy_image,
    rescans_equal_trivy_image_and_read_no_layer,
    new_java_database_identifies_archives_and_sends_an_event,
    other_build_without_a_version_scans_again,
    ubuntu_pro_without_its_own_source_gets_the_ordinary_findings,
    large_analysis_is_rescanned_and_descriptions_count_for_no_limit,
]

if __name__ == "__main__":
    main(("parity", check) for check in CHECKS)
