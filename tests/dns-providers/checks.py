"""Exports the records of a real cluster that runs no DNS server, and validates them."""

import json
from collections.abc import Iterator
from http.client import HTTPConnection
from typing import Any

from local_cluster import DEADLINE_S, Check, add_region, cli, main, run, stop, until
from schemas import (
    SHAPES,
    cloudformation_errors,
    google_regions,
    route53_errors,
    terraform_errors,
)

NAME = "registry.example.com"
# tokyo has neither a location nor dns.addresses.
TOKYO = "--address tokyo=192.0.2.3 --location tokyo=35.68,139.69"
DEFAULT = f"--url https://{NAME} {TOKYO}"
ADDRESSES = {"eu-1": ["192.0.2.1", "2001:db8::1", "10.0.0.1"], "eu1": ["192.0.2.2"]}


def export(provider: str, flags: str = DEFAULT) -> str:
    return cli(f"dns export --provider {provider} {flags}").stdout


def route53(flags: str = DEFAULT) -> dict[str, dict[str, Any]]:
    """Validates the template. Returns each target's latency record, merged with its own record and health check."""
    template = export("route53", flags)
    errors = cloudformation_errors(template) + route53_errors(template)
    assert not errors, errors
    resources = json.loads(template)["Resources"]
    records, targets = resources["Records"]["Properties"]["RecordSets"], {}
    for latency in (record for record in records if "Region" in record):
        pool = [latency]
        if alias := latency.get("AliasTarget"):
            assert alias["EvaluateTargetHealth"]
            pool = [one for one in records if (one["Name"], one["Type"]) == (alias["DNSName"], latency["Type"])]
        for record in pool:
            (target,) = record["ResourceRecords"]
            check = resources[record["HealthCheckId"]["Ref"]]["Properties"]["HealthCheckConfig"]
            assert check.get("IPAddress", check["FullyQualifiedDomainName"]) == target
            targets[target] = record | latency | {"check": check}
    return targets


def google(flags: str = DEFAULT) -> Any:
    module = export("google", flags)
    errors = terraform_errors(module)
    assert not errors, errors
    return json.loads(module)["resource"]


def route53_routes_to_public_addresses() -> None:
    assert {target: (record["Type"], record["Region"]) for target, record in route53().items()} == {
        "192.0.2.1": ("A", "eu-west-3"),
        "192.0.2.2": ("A", "eu-west-3"),
        "192.0.2.3": ("A", "ap-northeast-1"),
        "2001:db8::1": ("AAAA", "eu-west-3"),
    }


def route53_routes_to_hostnames() -> None:
    hosts = "--address eu-1=a.example.com --address eu1=b.example.com"
    targets = route53(f"--url {NAME} --location tokyo=ap-northeast-3 {hosts}")
    assert set(targets) == {"a.example.com", "b.example.com", f"tokyo.{NAME}"}
    assert {record["Type"] for record in targets.values()} == {"CNAME"}


def route53_routes_a_zone_apex() -> None:
    targets = route53(f"--url Example.com. --zone example.com {TOKYO}")
    assert {record["Name"] for record in targets.values()} == {"example.com."}


def google_routes_to_public_addresses() -> None:
    assert [
        (records["type"], item["location"], item["health_checked_targets"]["external_endpoints"])
        for records in google()["google_dns_record_set"].values()
        for item in records["routing_policy"]["geo"]
    ] == [
        ("A", "asia-northeast1", ["192.0.2.3"]),
        ("A", "europe-west9", ["192.0.2.1", "192.0.2.2"]),
        ("AAAA", "europe-west9", ["2001:db8::1"]),
    ]


def health_checks_follow_the_url() -> None:
    for scheme, port in [("https", 8443), ("http", 5000)]:
        flags = f"--url {scheme}://{NAME}:{port} {TOKYO}"
        check = route53(flags)["192.0.2.3"]["check"]
        fields = [check[key] for key in ["Type", "Port", "EnableSNI", "FullyQualifiedDomainName", "ResourcePath"]]
        assert fields == [scheme.upper(), port, scheme == "https", NAME, "/readyz"]
        check = google(flags)["google_compute_health_check"]["longshore"][f"{scheme}_health_check"]
        assert check == {"host": NAME, "port": port, "request_path": "/readyz"}


def validators_reject_damaged_templates() -> None:
    for provider, validate, right, wrong in [
        ("route53", cloudformation_errors, '"ResourcePath"', '"Path"'),
        ("route53", cloudformation_errors, '"Ref": "Check', '"Ref": "Absent'),
        ("route53", route53_errors, "eu-west-3", "eu-west-99"),
        ("route53", route53_errors, "eu-west-3", "ap-northeast-1"),
        ("route53", route53_errors, '"Port": 443', '"Port": 70000'),
        ("route53", route53_errors, "192.0.2.3", "192.0.2.300"),
        ("google", terraform_errors, "external_endpoints", "endpoints"),
        ("google", terraform_errors, "longshore.id", "absent.id"),
        ("google", terraform_errors, '"asia-southeast1",', ""),
    ]:
        assert validate(export(provider).replace(right, wrong)), f"{validate.__name__} accepts {wrong} for {right}"


def providers_publish_every_cloud_region() -> None:
    for provider, published in [("route53", SHAPES["ResourceRecordSetRegion"]["enum"]), ("google", google_regions())]:
        error = cli(f"dns export --provider {provider} {DEFAULT} --location eu1=unknown", code=2).stderr
        unknown = set(error.split("one of: ")[1].splitlines()[0].split(", ")) - set(published)
        assert not unknown, unknown


def incomplete_export_prints_only_the_missing_options() -> None:
    done = cli(f"dns export --provider route53 --url {NAME} --address eu1=10.0.0.2", code=2)
    assert not done.stdout and "--location tokyo=" in done.stderr and "--address eu1=" in done.stderr, done


def removing_a_region_keeps_the_other_health_checks() -> None:
    before, after = route53(), route53(f"{DEFAULT} --exclude eu-1")
    assert set(after) == {"192.0.2.2", "192.0.2.3"}
    assert all(after[target]["HealthCheckId"] == before[target]["HealthCheckId"] for target in after)


def dns_set_supplies_the_name_and_ttl() -> None:
    record = route53(TOKYO)["192.0.2.3"]
    assert (record["Name"], record["TTL"], record["check"]["Port"]) == ("set.example.com.", "5", 443)


def exported_health_check_detects_a_cordon() -> None:
    check = route53(f"--url http://{NAME}:5000 {TOKYO}")["192.0.2.3"]["check"]

    def probe() -> int:
        connection = HTTPConnection("127.0.0.3", check["Port"], timeout=DEADLINE_S)
        connection.request("GET", check["ResourcePath"], headers={"Host": check["FullyQualifiedDomainName"]})
        return connection.getresponse().status

    assert probe() == 200
    cli("cordon tokyo")
    until("the check to fail", lambda: probe() == 503)
    cli("uncordon tokyo")


def cordon_and_lost_quorum_change_no_record() -> None:
    before = [export("route53"), export("google")]
    cli("cordon eu1")
    stop("tokyo")
    stop("eu1")
    assert [export("route53"), export("google")] == before


def checks() -> Iterator[Check]:
    for number, (region, addresses) in enumerate(ADDRESSES.items(), 1):
        # Nodes probe each other's dns.addresses, so make them local to this namespace.
        for address in addresses:
            run("ip", "address", "add", address, "dev", "lo")
        config = f'dns.addresses = {json.dumps(addresses)}\nhttp.public_url = "https://{region}.{NAME}"'
        add_region(number, region, config, "--location 48.86,2.35")
    add_region(3, "tokyo", f'http.public_url = "https://tokyo.{NAME}"')
    add_region(4, "witness", "", "--witness")
    until("the addresses", lambda: export("google"))
    yield route53_routes_to_public_addresses
    yield route53_routes_to_hostnames
    yield route53_routes_a_zone_apex
    yield google_routes_to_public_addresses
    yield health_checks_follow_the_url
    yield validators_reject_damaged_templates
    yield providers_publish_every_cloud_region
    yield incomplete_export_prints_only_the_missing_options
    yield removing_a_region_keeps_the_other_health_checks
    yield exported_health_check_detects_a_cordon
    cli("dns set set.example.com --ttl 5s")
    yield dns_set_supplies_the_name_and_ttl
    yield cordon_and_lost_quorum_change_no_record


main(("export", check) for check in checks())
