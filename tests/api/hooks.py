"""Keeps every URL that Schemathesis gives the node on loopback, and lets most changes get past their preconditions."""

import schemathesis


@schemathesis.hook
def map_headers(context: schemathesis.HookContext, headers: dict[str, object] | None) -> dict[str, object] | None:
    if isinstance(headers, dict) and headers.get("If-Match") != "*":
        headers.pop("If-Match", None)
    return headers


@schemathesis.hook
def before_call(context: schemathesis.HookContext, case: schemathesis.Case, kwargs: dict[str, object]) -> None:
    if not isinstance(case.body, dict):
        return
    if isinstance(case.body.get("url"), str):
        case.body["url"] = "http://127.0.0.1:9000/hook"
    federation = case.body.get("federation")
    if isinstance(federation, dict) and isinstance(federation.get("issuer"), str):
        federation["issuer"] = "https://127.0.0.1:9000"
