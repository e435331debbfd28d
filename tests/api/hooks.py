"""Keeps every URL that Schemathesis gives the node on loopback."""

import schemathesis


@schemathesis.hook
def before_call(context: schemathesis.HookContext, case: schemathesis.Case, kwargs: dict[str, object]) -> None:
    if not isinstance(case.body, dict):
        return
    if isinstance(case.body.get("url"), str):
        case.body["url"] = "http://127.0.0.1:9000/hook"
    federation = case.body.get("federation")
    if isinstance(federation, dict) and isinstance(federation.get("issuer"), str):
        federation["issuer"] = "https://127.0.0.1:9000"
