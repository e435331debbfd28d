"""Validators that return a list of errors. They read the providers' packages, and create no API client."""

import json
import re
from importlib.resources import files
from pathlib import Path
from typing import Any

from botocore.loaders import Loader
from cfnlint.api import lint
from local_cluster import TARGET, run

SHAPES = Loader().load_service_model("route53", "service-2")["shapes"]
TOFU = TARGET / "dns-providers/tofu"


def cloudformation_errors(template: str) -> list[str]:
    return [str(match) for match in lint(template)]


def shape_errors(name: str, value: Any) -> list[str]:
    """Unlike botocore's own validator, this also checks enums, patterns and maximums."""
    shape = SHAPES[name]
    if type(value) is not {"structure": dict, "list": list, "string": str, "boolean": bool}.get(shape["type"], int):
        return [f"{name}: wrong type: {value}"]
    if isinstance(value, dict):
        members = shape["members"]
        wrong = (set(shape.get("required", [])) - set(value)) | (set(value) - set(members))
        if wrong:
            return [f"{name}: missing or unknown: {wrong}"]
        return [error for key in value for error in shape_errors(members[key]["shape"], value[key])]
    size = value if isinstance(value, int) else len(value)
    if not shape.get("min", size) <= size <= shape.get("max", size):
        return [f"{name}: out of range: {value}"]
    if isinstance(value, list):
        return [error for item in value for error in shape_errors(shape["member"]["shape"], item)]
    is_valid = value in shape.get("enum", [value]) and re.fullmatch(shape.get("pattern", ".*"), str(value))
    return [] if is_valid else [f"{name}: invalid: {value}"]


def route53_errors(template: str) -> list[str]:
    """Converts the resources to the API's types. Also checks the uniqueness rules that no schema expresses."""
    resources = json.loads(template, object_hook=lambda value: value.get("Ref", value))["Resources"]
    records, errors = resources.pop("Records")["Properties"]["RecordSets"], []
    for check in resources.values():
        errors += shape_errors("HealthCheckConfig", check["Properties"]["HealthCheckConfig"])
    for record in records:
        if "AliasTarget" not in record:
            values = [{"Value": value} for value in record["ResourceRecords"]]
            record.update(TTL=int(record["TTL"]), ResourceRecords=values)
        errors += shape_errors("ResourceRecordSet", record)
    for field in ["SetIdentifier", "Region"]:
        keys = [(record["Name"], record["Type"], record[field]) for record in records if field in record]
        if len(set(keys)) < len(keys):
            errors.append(f"duplicate {field}")
    return errors


def terraform_errors(module: str) -> list[str]:
    """`validate` does not configure the provider, so it looks for no credentials."""
    tofu = [str(TOFU / "bin/tofu"), "-chdir=module"]
    Path("module").mkdir(exist_ok=True)
    Path("module/dns.tf.json").write_text(module)
    if not Path("plugins").exists():
        # The package is laid out for Terraform's default provider address, and OpenTofu has another.
        (source,) = (TOFU / "plugins").iterdir()
        target = Path("plugins", source.name.replace("terraform.io", "opentofu.org"))
        for program in source.rglob("terraform-provider-*"):
            link = target / program.relative_to(source)
            link.parent.mkdir(parents=True)
            link.symlink_to(program)
        run(*tofu, "init", "-backend=false", f"-plugin-dir={Path('plugins').resolve()}")
    report = json.loads(run(*tofu, "validate", "-json", code=None).stdout)
    return [f"{entry['summary']}: {entry['detail']}" for entry in report["diagnostics"]]


def google_regions() -> set[str]:
    """Cloud DNS publishes no list of regions, so this uses the regional endpoints of Cloud Run."""
    document = files("googleapiclient") / "discovery_cache/documents/run.v2.json"
    return {endpoint["location"] for endpoint in json.loads(document.read_text())["endpoints"]}
