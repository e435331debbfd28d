"""Checks each proxy against a real node, and against a mock that records what the proxy sends."""

import base64
import hashlib
import json
import os
import shutil
import ssl
import sys
import tarfile
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPResponse, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from local_cluster import (
    DEADLINE_S,
    ROOT,
    Check,
    add_region,
    cli,
    main,
    run,
    start,
    start_node,
    stop,
    until,
)
from other_setups import NETWORK, check_default_nginx, check_tcp_balancer

NAME = "registry.example.com"
CLIENT = "127.0.0.77"
MIB = 1 << 20
PROXIES = {
    "haproxy": ["haproxy", "-db", "-f", "/etc/haproxy/haproxy.cfg"],
    "nginx": ["nginx", "-g", "daemon off;"],
    "traefik": ["traefik", "--configfile", "traefik/traefik.yaml"],
}
deletes: list[str] = []
body_started = threading.Event()


def connect() -> HTTPSConnection:
    context = ssl.create_default_context(cafile="trust/ca.crt")
    return HTTPSConnection(NAME, context=context, timeout=DEADLINE_S, source_address=(CLIENT, 0))


def login() -> dict[str, str]:
    return {"Authorization": "Basic " + base64.b64encode(b"ci:" + Path("secret").read_bytes()).decode()}


def send(
    method: str, path: str, headers: dict[str, str] | None = None, body: bytes | Iterable[bytes] | None = None
) -> HTTPResponse:
    connection = connect()
    connection.request(method, path, body, headers or {})
    return connection.getresponse()


def copy(source: str, destination: str) -> None:
    options = ["--authfile=auth.json", "--src-cert-dir=trust", "--dest-cert-dir=trust"]
    run("skopeo", "--insecure-policy", "copy", *options, source, destination)


def push_and_pull(repository: str) -> None:
    Path("payload").write_bytes(os.urandom(4 * MIB))
    with tarfile.open("layer.tgz", "w:gz") as layer:
        layer.add("payload")
    copy("tarball:layer.tgz", f"docker://{NAME}/{repository}:v1")
    copy(f"docker://{NAME}/{repository}:v1", "dir:pulled")
    pushed = Path("layer.tgz").read_bytes()
    assert Path("pulled", hashlib.sha256(pushed).hexdigest()).read_bytes() == pushed


def skopeo_logs_in_pushes_and_pulls() -> None:
    command = ["skopeo", "login", "--authfile=auth.json", "--cert-dir=trust", "-u", "ci", "--password-stdin", NAME]
    run(*command, stdin="wrong", code=1)
    run(*command, stdin=Path("secret").read_text())
    push_and_pull("team/app")


def api_paths_keep_their_encoded_slashes() -> None:
    push_and_pull("team/app/tags")
    for path, name in [("team/app", "team/app"), ("team%2Fapp%2Ftags", "team/app/tags")]:
        response = send("GET", f"/api/v1/repositories/{path}", login() | {"Origin": f"https://{NAME}"})
        assert json.load(response)["repository"]["name"] == name


def chunked_blob_of_256_mib_round_trips() -> None:
    blocks = [os.urandom(MIB)] * 256
    digest = hashlib.sha256(b"".join(blocks)).hexdigest()
    assert send("POST", f"/v2/team/app/blobs/uploads/?digest=sha256:{digest}", login(), iter(blocks)).status == 201
    assert hashlib.sha256(send("GET", f"/v2/team/app/blobs/sha256:{digest}", login()).read()).hexdigest() == digest


def push_with_100_long_tags_fits_the_header_buffers() -> None:
    manifest = send("GET", "/v2/team/app/manifests/v1", login())
    tags = "&".join(f"tag={number:0128}" for number in range(100))
    path = f"/v2/team/app/manifests/{manifest.headers['Docker-Content-Digest']}?{tags}"
    connection = connect()
    connection.request("PUT", path, manifest.read(), login() | {"Content-Type": manifest.headers["Content-Type"]})
    # http.client refuses a response with more than 100 headers.
    status = connection.sock.makefile("rb").readline()
    assert b" 201 " in status, status


def token_realm_keeps_the_clients_host_and_port() -> None:
    response = send("GET", "/v2/", {"Host": f"{NAME}:8443", "X-Forwarded-Host": "other.example.com"})
    assert f'realm="https://{NAME}:8443/token"' in response.headers["WWW-Authenticate"], response.headers


def node_logs_the_clients_address() -> None:
    request = send("GET", "/v2/", login() | {"X-Forwarded-For": "192.0.2.9"}).headers["X-Request-Id"]
    until("the access log", lambda: request in Path("paris.log").read_text())
    lines = [line for line in Path("paris.log").read_text().splitlines() if request in line]
    assert any(CLIENT in line for line in lines), lines


def event_arrives_while_the_stream_is_open() -> None:
    path = "/v2/_events?from=now&prefix=team/watched"
    with send("GET", path, login() | {"Accept": "text/event-stream"}) as stream:
        push_and_pull("team/watched")
        until("the event", lambda: b"team/watched" in stream.readline())


def poll_and_upload_outlast_a_minute() -> None:
    block = os.urandom(MIB // 4)

    def body() -> Iterator[bytes]:
        for _ in range(63):
            time.sleep(1)
            yield block

    digest = hashlib.sha256(block * 63).hexdigest()
    with ThreadPoolExecutor() as pool:
        upload = pool.submit(send, "POST", f"/v2/team/app/blobs/uploads/?digest=sha256:{digest}", login(), body())
        response = send("GET", "/v2/_events?from=now&wait=60s&prefix=team/silent", login())
        assert response.status == 200 and json.load(response)["events"] == []
        assert upload.result().status == 201


def health_check_needs_no_sni_on_either_address_family() -> None:
    context = ssl.create_default_context(cafile="trust/ca.crt")
    context.check_hostname = False
    for address in ["127.0.0.1", "::1"]:
        connection = HTTPSConnection(address, 443, context=context, timeout=DEADLINE_S)
        connection.request("GET", "/readyz")
        assert json.load(connection.getresponse())["ready"]


def cordoned_region_fails_readyz_and_still_serves() -> None:
    log = Path("proxy.log")
    offset = len(log.read_text())
    cli("cordon paris")
    until("/readyz to fail", lambda: send("GET", "/readyz").status == 503)
    if "ready/node" in log.read_text():
        until("HAProxy's own check", lambda: "ready/node is DOWN" in log.read_text()[offset:])
    push_and_pull("team/cordoned")


def stopped_node_fails_readyz() -> None:
    assert send("GET", "/readyz").status in (502, 503)


def fallback_serves_clients_but_not_readyz() -> None:
    config = Path("/etc/haproxy/haproxy.cfg")
    config.write_text(config.read_text().replace("# server fallback 10.2.0.4", "server fallback 127.0.0.2"))
    start("proxy", *PROXIES["haproxy"])
    until("the local node", lambda: send("GET", "/v2/").headers["Longshore-Region"] == "paris")
    cli("cordon paris")
    until("the fallback", lambda: send("GET", "/v2/").headers["Longshore-Region"] == "tokyo")
    push_and_pull("team/fallback")
    assert send("GET", "/readyz").status == 503


class Mock(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        body = str(self.headers).encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_PATCH(self) -> None:
        self.rfile.read(1)
        body_started.set()
        self.rfile.read(int(self.headers["Content-Length"]) - 1)
        self.do_GET()

    def do_DELETE(self) -> None:
        deletes.append(self.path)
        self.close_connection = True

    def handle(self) -> None:
        try:
            super().handle()
        except ConnectionError:
            # HAProxy ends each health check with a reset.
            self.close_connection = True


def clients_forwarding_headers_are_removed() -> None:
    names = ["Forwarded", *(f"X-Forwarded-{name}" for name in ["For", "Proto", "Host", "Port", "Scheme", "Ssl"])]
    received = send("GET", "/v2/", dict.fromkeys(names, "from-client")).read().decode()
    assert CLIENT in received and "from-client" not in received, received


def upload_reaches_the_node_before_it_ends() -> None:
    def body() -> Iterator[bytes]:
        yield bytes(MIB)
        assert body_started.wait(30), "the proxy buffers the upload"
        yield bytes(MIB)

    body_started.clear()
    assert send("PATCH", "/upload", {"Content-Length": str(2 * MIB)}, body()).status == 200


def unanswered_write_is_not_repeated() -> None:
    deletes.clear()
    # Proxies retry most readily on a connection that they have used before.
    connection = connect()
    connection.request("GET", "/v2/")
    connection.getresponse().read()
    connection.request("DELETE", "/tag")
    connection.sock.recv(1)
    assert deletes == ["/tag"], deletes


def metrics_are_not_exposed() -> None:
    assert send("GET", "/metrics").status == 404


def install() -> None:
    """Puts the files at their documented paths, visible only in this mount namespace."""
    subject = ["-subj", f"/CN={NAME}", "-addext", f"subjectAltName=DNS:{NAME}"]
    run("openssl", "req", "-x509", "-nodes", *subject, "-keyout", "registry.key", "-out", "registry.crt")
    Path("hosts").write_text(f"127.0.0.1 localhost {NAME}\n")
    shutil.copytree("/etc/nginx", "nginx", symlinks=True, ignore=shutil.ignore_patterns("conf.d"))
    for folder in ["trust", "traefik", "nginx-logs", "nginx/conf.d"]:
        os.mkdir(folder)
    for source, target in [("hosts", "/etc/hosts"), ("nginx", "/etc/nginx"), ("nginx-logs", "/var/log/nginx")]:
        run("mount", "--bind", source, target)
    for folder in ["/etc/haproxy", "/run", "/var/lib/nginx"]:
        run("mount", "-t", "tmpfs", "none", folder)
    shutil.copy(ROOT / "config/haproxy/haproxy.cfg", "/etc/haproxy")
    shutil.copy(ROOT / "config/nginx/longshore.conf", "/etc/nginx/conf.d")
    shutil.copy("registry.key", "/etc/nginx")
    # No package creates /etc/traefik, so these files name another folder.
    for file in (ROOT / "config/traefik").iterdir():
        Path("traefik", file.name).write_text(file.read_text().replace("/etc/", f"{Path.cwd()}/"))
    shutil.copy("registry.key", "traefik")
    for target in ["trust/ca.crt", "/etc/haproxy/ca.pem", "/etc/nginx", "traefik"]:
        shutil.copy("registry.crt", target)
    Path("/etc/haproxy/registry.pem").write_text(Path("registry.crt").read_text() + Path("registry.key").read_text())


def check_proxy(proxy: str) -> Iterator[Check]:
    Path("proxy.log").write_text("")
    start("proxy", *PROXIES[proxy])
    until(proxy, lambda: send("GET", "/readyz?for=push").status == 200)
    yield skopeo_logs_in_pushes_and_pulls
    yield api_paths_keep_their_encoded_slashes
    yield chunked_blob_of_256_mib_round_trips
    yield push_with_100_long_tags_fits_the_header_buffers
    yield token_realm_keeps_the_clients_host_and_port
    yield node_logs_the_clients_address
    yield event_arrives_while_the_stream_is_open
    yield poll_and_upload_outlast_a_minute
    yield health_check_needs_no_sni_on_either_address_family
    yield cordoned_region_fails_readyz_and_still_serves
    cli("uncordon paris")
    stop("paris")
    yield stopped_node_fails_readyz
    with ThreadingHTTPServer(("127.0.0.1", 5000), Mock) as mock:
        threading.Thread(target=mock.serve_forever, daemon=True).start()
        yield clients_forwarding_headers_are_removed
        yield upload_reaches_the_node_before_it_ends
        yield unanswered_write_is_not_repeated
        yield metrics_are_not_exposed
        stop("proxy")
        mock.shutdown()
    shutil.copy("proxy.log", f"{proxy}.log")
    start_node("paris")


def checks() -> Iterator[tuple[str, Check]]:
    install()
    config = 'http.trusted_proxies = ["127.0.0.1"]\nlog.access = true\n'
    add_region(1, "paris", config + f'http.public_url = "https://paris.{NAME}"')
    config += 'http.proxy_protocol = ["127.0.0.1"]\n'
    add_region(2, "tokyo", config + 'http.certificate = "registry.crt"\nhttp.key = "registry.key"')
    Path("secret").write_text(cli("robot create ci").stdout.strip())
    cli("grant ci push team")
    cli(f"grant * pull team --network {NETWORK} --yes")
    proxies = sys.argv[1:] or list(PROXIES)
    for proxy in proxies:
        yield from ((proxy, check) for check in check_proxy(proxy))
    until("the restarted node", lambda: cli("uncordon paris"))
    for proxy in proxies:
        yield from ((f"{proxy} for TCP", check) for check in check_tcp_balancer(proxy, login()))
    if "nginx" in proxies:
        yield from (("caching nginx", check) for check in check_default_nginx(login()))
    if "haproxy" in proxies:
        yield "haproxy", fallback_serves_clients_but_not_readyz


main(checks())
