"""Compares the exceptions of an OpenVEX import with what `trivy image --vex` hides. Each case has its own advisory."""

import json
import os
from pathlib import Path

from artifacts import (
    ALPINE,
    DATABASE,
    Json,
    apk,
    bolt_file,
    create_robot,
    database,
    image,
    install_database,
    npm,
    push,
    trivy_image,
)
from local_cluster import Check, add_region, cli, main, start

HOST = "127.0.0.1:5000"
REPOSITORIES = ("team/api", "team/api/nested")
APP = image(
    ALPINE
    | apk()
    | npm()
    | {
        "srv/node_modules/demo-js/package.json": json.dumps({"name": "demo-js", "version": "1.5.0"}),
        "srv/node_modules/@team/ui/package.json": json.dumps({"name": "@team/ui", "version": "1.0.0"}),
        "lib/site-packages/demo_js-1.0.0.dist-info/METADATA": "Name: demo-js\nVersion: 1.0.0\n",
    }
)
NPM = "pkg:npm/demo-js"
APK = "pkg:apk/alpine/libdemo"
OCI = "pkg:oci/api"
Findings = set[tuple[str, str, str]]


def fixed(product: str, *parts: str) -> Json:
    return {"status": "fixed", "products": [{"@id": product, "subcomponents": [{"@id": part} for part in parts]}]}


def affected(day: int, product: str, *parts: str) -> Json:
    """The other statements are of day 2."""
    return fixed(product, *parts) | {"status": "affected", "timestamp": f"2026-01-0{day}T00:00:00Z"}


ALIAS: Json = {"vulnerability": {"name": "GO-ADVISORY", "aliases": ["ADVISORY"]}}
PRODUCTS = f"""
    {NPM} {NPM}@1.0.0 {NPM}@1.5.0 {NPM}@2.0.0 {NPM}@1.5 {NPM}@v1.5.0 {NPM}#lib {NPM}?a=b {NPM}?a= {NPM}?a {NPM}@
    pkg:NPM/demo-js pkg:npm/Demo-JS pkg://npm/demo-js pkg:gem/demo-js pkg:generic/demo-js demo-js
    pkg:npm/%40team/ui pkg:npm/@team/ui pkg:npm/@team/ui@1.0.0 pkg:npm/%40team%2Fui pkg:npm/ui
    {APK} {APK}@1.0-r0?arch=x86_64 {APK}@1.0 {APK}?arch=aarch64 {APK}?distro=3.19.0 {APK}?arch=arm&arch=x86_64
    pkg:apk/Alpine/LibDemo pkg:apk/wolfi/libdemo pkg:apk/libdemo pkg:apk/alpine/demo pkg:deb/debian/libdemo
    {OCI} {OCI}@{APP.digest} {OCI}@sha256:{"0" * 64} {OCI}@v1 {OCI}?tag=v1 {OCI}?arch=arm64 pkg:oci/team/api
    {OCI}?repository_url={HOST}/team/api {OCI}?repository_url=other.test/team/api pkg:docker/team/api
    pkg:oci/web?repository_url={HOST}/team/api pkg:oci/team?repository_url={HOST}/team
"""
EQUAL: list[list[Json]] = [
    *([fixed(product)] for product in PRODUCTS.split()),
    [{"status": "fixed"}],
    [{"status": "not_affected", "products": [{"identifiers": {"purl": APK}}]}],
    [fixed(NPM), fixed("pkg:pypi/Demo_JS")],
    [fixed(OCI, f"{NPM}@1.5.0", APK)],
    [fixed(OCI, f"{NPM}@2.0.0")],
    [fixed("pkg:npm/other", NPM)],
    [fixed("pkg:oci/other", NPM)],
    [fixed(APK) | ALIAS],
    [fixed(APK), affected(1, APK)],
    [fixed(APK), affected(1, APK) | ALIAS],
    [affected(2, APK), fixed(APK)],
    [fixed(f"{APK}@1.0-r0"), affected(3, APK)],
    [fixed(f"{NPM}@1.5.0"), affected(3, f"{NPM}@1.0.0")],
    [fixed(OCI, APK), affected(3, OCI)],
    [fixed(OCI, APK), affected(3, OCI, NPM)],
    [fixed(OCI), affected(3, f"{OCI}?arch=amd64")],
    [fixed(APK), affected(3, OCI)],
]
# Trivy hides findings that the import leaves open.
STRICTER: list[list[Json]] = [
    [fixed(f"{OCI}?arch=amd64")],
    [fixed(APK), affected(2, APK)],
    [fixed(NPM), affected(3, f"{NPM}@1.0.0")],
    [fixed(OCI), affected(3, OCI, APK)],
]
CASES = {f"CVE-2099-{number}": case for number, case in enumerate(EQUAL + STRICTER, 1000)}


def import_cases(cases: dict[str, list[Json]]) -> None:
    statements = [
        json.loads(json.dumps({"vulnerability": {"name": "ADVISORY"}} | statement).replace("ADVISORY", advisory))
        for advisory, case in cases.items()
        for statement in case
    ]
    header = {"@context": "https://openvex.dev/ns/v0.2.0", "timestamp": "2026-01-02T00:00:00Z"}
    Path("vex.json").write_text(json.dumps({**header, "statements": statements}))
    imported = cli("scan exception import vex.json team --ttl 1h --yes --json", code=None)
    assert imported.returncode == min(json.loads(imported.stdout)["skipped"], 1), imported.stderr


def open_here(repository: str) -> Findings:
    items = json.loads(cli(f"scan show {repository}:v1 --json").stdout)["items"]
    return {(item["advisory"], item["package"], item["version"]) for item in items if not item.get("exception")}


def open_in_trivy(repository: str) -> Findings:
    results = json.loads(trivy_image(f"{repository}:v1", "--vex=vex.json"))["Results"]
    items = [item for result in results for item in result.get("Vulnerabilities", [])]
    return {(item["VulnerabilityID"], item["PkgName"], item["InstalledVersion"]) for item in items}


def every_advisory_affects_every_package() -> None:
    entries = []
    for advisory in CASES:
        entries.append(["vulnerability", advisory, json.dumps({"Severity": "CRITICAL"})])
        entries.append(["alpine 3.90", "demo", advisory, json.dumps({"FixedVersion": "1.1-r0"})])
        for source, package in (("npm::test", "demo-js"), ("npm::test", "@team/ui"), ("pip::test", "demo-js")):
            entries.append([source, package, advisory, json.dumps({"VulnerableVersions": ["<2.0.0"]})])
    advisories = database(bolt_file(entries))
    install_database("db", advisories)
    add_region(1, "paris", "")
    create_robot("ci", "all", "")
    create_robot("scanner", "scan", "team")
    push(DATABASE, advisories)
    cli(f"scan database set {DATABASE}")
    cli("policy set team --scan on")
    os.environ["TMPDIR"] = str(Path.cwd())
    login = ("--username=scanner", "--password-file=scanner.secret")
    start("worker", "cluster-cli", "scan", "worker", f"--registry=http://{HOST}", *login)
    for repository in REPOSITORIES:
        push(f"{repository}:v1", APP)
        cli(f"wait --for scanned={repository}:v1")
        assert len(open_here(repository)) == 4 * len(CASES)


def import_excuses_nothing_that_trivy_reports() -> None:
    import_cases(CASES)
    for repository in REPOSITORIES:
        ours = open_here(repository)
        theirs = open_in_trivy(repository)
        assert not theirs - ours, [(finding, CASES[finding[0]]) for finding in theirs - ours]
        unexpected = [CASES[advisory] for advisory, _, _ in ours - theirs if CASES[advisory] not in STRICTER]
        assert not unexpected, (repository, unexpected)


def later_import_withdraws_only_imported_exceptions() -> None:
    advisory = "CVE-2099-0001"
    cli(f"scan exception create {advisory} team --package libdemo --ttl 1h --reason planned --yes")
    import_cases({advisory: [fixed(APK), fixed(NPM)]})
    import_cases({advisory: [affected(3, f"{APK}@1.0-r0")]})
    items = json.loads(cli(f"scan exception list --advisory {advisory} --json").stdout)["items"]
    assert [item["package"] for item in items] == ["libdemo", NPM]


def search_takes_each_ecosystems_spelling() -> None:
    for package, images in {"demo@1.0": 2, "Demo_JS==1.0": 2, "Demo_JS==1.5": 0, f"{NPM}@1.5.0": 2}.items():
        assert json.loads(cli(f"scan find --package {package} --json", code=None).stdout)["total"] == images, package


CHECKS: list[Check] = [
    every_advisory_affects_every_package,
    import_excuses_nothing_that_trivy_reports,
    later_import_withdraws_only_imported_exceptions,
    search_takes_each_ecosystems_spelling,
]

if __name__ == "__main__":
    main(("vex", check) for check in CHECKS)
