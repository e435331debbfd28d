"""Times the rescan of many images after a new database, against `trivy image` on each of them."""

import json
import random
import time
from concurrent.futures import ThreadPoolExecutor

from artifacts import (
    ALPINE,
    DATABASE,
    advisory_file,
    apk,
    create_robot,
    database,
    image,
    install_database,
    npm,
    push,
    trivy_image,
)
from local_cluster import add_region, cli, main, start, until

IMAGES = 2000
PACKAGE_SETS = 100
REPOSITORIES = 20
PACKAGES = 100
FILLER_BYTES = 256 << 10
# `trivy image` takes the same time for each image, so a sample suffices.
SAMPLE = 100
JOBS = 2


def name(number: int) -> str:
    return f"team/app{number // PACKAGE_SETS % REPOSITORIES}:v{number}"


def push_image(number: int) -> None:
    others = "".join(f"P:p{n}\nV:1-r0\nA:x86_64\no:p{n}\n\n" for n in range(PACKAGES))
    installed = apk()["lib/apk/db/installed"] + others
    files = {"lib/apk/db/installed": installed, "app/data": random.Random(number).randbytes(FILLER_BYTES)}
    push(name(number), image(ALPINE | npm(f"1.0.{number % PACKAGE_SETS}") | files))


def await_scans(digest: str) -> None:
    def is_done() -> bool:
        status = json.loads(cli("scan status --json").stdout)
        is_busy = status["queued_images"] or status["queued_rescans"] or status["backfilling"]
        return status["database"]["digest"] == digest and not is_busy

    # The first scans take longer than `until` waits. The run script has a deadline.
    while not is_done():
        time.sleep(0.2)


def scan_with_trivy(number: int) -> None:
    assert "CVE-2099-0003" in trivy_image(name(number))


def rescan_is_timed() -> None:
    add_region(1, "paris", "")
    create_robot("ci", "all", "")
    create_robot("scanner", "scan", "team")
    cli("policy set team --scan on")
    first = database(advisory_file(["CVE-2099-0001"]))
    push(DATABASE, first)
    cli(f"scan database set {DATABASE}")
    options = ("--registry=http://127.0.0.1:5000", "--password-file=scanner.secret", f"--concurrency={JOBS}")
    start("worker", "cluster-cli", "scan", "worker", *options)
    with ThreadPoolExecutor(JOBS) as pool:
        list(pool.map(push_image, range(IMAGES)))
    await_scans(first.digest)

    content = advisory_file(["CVE-2099-0001", "CVE-2099-0003"])
    second = database(content)
    started = time.monotonic()
    push(DATABASE, second)
    await_scans(second.digest)
    rescan_s = time.monotonic() - started
    search = "scan find CVE-2099-0003 --limit 1 --json"
    until("all findings", lambda: json.loads(cli(search, code=None).stdout)["total"] == IMAGES)

    install_database("db", second)
    started = time.monotonic()
    with ThreadPoolExecutor(JOBS) as pool:
        list(pool.map(scan_with_trivy, range(SAMPLE)))
    trivy_s = (time.monotonic() - started) * IMAGES / SAMPLE
    print(
        f"| Rescan of {IMAGES:,} images with {PACKAGE_SETS} package sets, against `trivy image` on each "
        f"| {trivy_s / rescan_s:.1f} × as fast; {rescan_s:.1f} s against {trivy_s:.0f} s | 10 × |"
    )


if __name__ == "__main__":
    main([("benchmark", rescan_is_timed)])
