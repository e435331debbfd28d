"""The monitoring suite. Start it with tests/monitoring/run."""

import sys
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import dashboards
import faults
import prometheus
import regions
from local_cluster import Check, cli, main, processes, run, until
from peers import Receiver, serve
from prometheus import SHIPPED, query

PARTS = ["rules", "dashboards", "faults"]


def configuration_and_rules_are_valid() -> None:
    run("promtool", "check", "config", "--lint-fatal", str(SHIPPED / "prometheus.yml"))


def unit_tests_pass() -> None:
    run("promtool", "test", "rules", str(SHIPPED / "alerts.test.yml"))


def three_regions_are_scraped() -> None:
    regions.create()
    prometheus.launch()


def every_query_has_data_on_a_plain_cluster() -> None:
    dashboards.check_queries(allow_placeholders=True)


def series_do_not_grow_with_repositories() -> None:
    def series() -> set[str]:
        with urlopen("http://127.0.0.1:5100/metrics", timeout=30) as response:
            return {line.split()[0] for line in response.read().decode().splitlines() if not line.startswith("#")}

    before = series()
    for number in range(20):
        regions.push("paris", f"many/app-{number}")
    after = series()
    print(f"        {len(after)} series")
    assert len(after) < 1_000 and len(after - before) < 10, after - before


def no_alert_fires_on_a_healthy_cluster() -> None:
    for _ in range(6):
        regions.load()
        time.sleep(0.5)
    alerts = query('count_over_time(ALERTS{alertstate="firing"}[1h])')
    assert not alerts, alerts


def optional_features_are_turned_on() -> None:
    Path("backups").mkdir()
    regions.enable_tls_and_backups()
    serve("127.0.0.1", 8080, Receiver)
    cli("webhook allow --network 127.0.0.1/32 --port 8080 --http")
    cli("webhook create deploy http://127.0.0.1:8080/ --threshold 2 --backoff 100ms")
    # Nothing listens at this address. A pause keeps the alerts silent until their fault.
    remote = "http://127.0.0.1:8081 --allow-http --allow-network 127.0.0.1 --skip-checks"
    cli(f"upstream create hub --url {remote}")
    cli(f"import start old --prefix old --from {remote}")
    cli(f"mirror create team {remote}")
    cli("import pause old")
    cli("mirror pause team")
    cli("policy set team --quota 10GB")
    cli("robot create ci")
    until("a backup", lambda: query("longshore_backup_last_success_timestamp_seconds > 0"))


def every_query_has_data_without_its_placeholder() -> None:
    cli("cordon paris")
    dashboards.check_queries(allow_placeholders=False)
    cli("uncordon paris")


def checks(parts: list[str]) -> Iterator[tuple[str, Check]]:
    if "rules" in parts:
        yield "rules", configuration_and_rules_are_valid
        yield "rules", unit_tests_pass
    if set(parts) == {"rules"}:
        return
    yield "setup", three_regions_are_scraped
    if "prometheus" not in processes:
        return
    if "dashboards" in parts:
        yield "dashboards", every_query_has_data_on_a_plain_cluster
        yield "dashboards", dashboards.links_name_both_ends
        yield "dashboards", series_do_not_grow_with_repositories
        yield "dashboards", no_alert_fires_on_a_healthy_cluster
    yield "setup", optional_features_are_turned_on
    if "dashboards" in parts:
        yield "dashboards", every_query_has_data_without_its_placeholder
    if "faults" in parts:
        yield from (("faults", check) for check in faults.CHECKS)
    regions.destroy()


if __name__ == "__main__":
    if not set(sys.argv[1:]) <= set(PARTS):
        sys.exit(f"error: unknown part in {sys.argv[1:]}: choose from {', '.join(PARTS)}")
    main(checks(sys.argv[1:] or PARTS))
