"""Keeps every URL that Schemathesis gives the node on loopback, and lets most changes get past their preconditions."""

import schemathesis

LOOPBACK_URL = "http://127.0.0.1:9000"
URL_FIELDS = ["url", "realm", "gitlab_api", "source_url"]


@schemathesis.hook
def map_headers(context: schemathesis.HookContext, headers: dict[str, object] | None) -> dict[str, object] | None:
    if isinstance(headers, dict) and headers.get("If-Match") != "*":
        headers.pop("If-Match", None)
    return headers


@schemathesis.hook
def before_call(context: schemathesis.HookContext, case: schemathesis.Case, kwargs: dict[str, object]) -> None:
    if not isinstance(case.body, dict):
        return
    # An upstream without a URL could get the well-known address of its name.
    if case.path.endswith("{upstream}") and case.body.get("connection") is None:
        case.body["connection"] = {}
    if isinstance(case.body.get("connection"), dict):
        case.body["connection"].setdefault("url", LOOPBACK_URL)
    for part in [case.body, case.body.get("connection"), case.body.get("settings")]:
        if isinstance(part, dict):
            part.update({name: LOOPBACK_URL for name in URL_FIELDS if isinstance(part.get(name), str)})
    federation = case.body.get("federation")
    if isinstance(federation, dict) and isinstance(federation.get("issuer"), str):
        federation["issuer"] = "https://127.0.0.1:9000"
