"""Checks proxies that users configure themselves: TCP load balancers, and nginx with a cache and default settings."""

import json
import ssl
from collections.abc import Iterator
from http.client import HTTPConnection, HTTPResponse, HTTPSConnection
from pathlib import Path

from local_cluster import DEADLINE_S, Check, cli, start, stop, until

# The granted network contains the proxies, as 10.0.0.0/8 does in a cloud.
NETWORK = "127.0.0.0/24"
INSIDE = "127.0.0.77"
OUTSIDE = "127.0.1.77"
MANIFEST = "/v2/team/app/manifests/v1"
CACHE, WITHOUT_HEADER, UNLISTED, TCP = 8080, 8081, 8082, 443
NGINX_HTTP = f"""
    events {{}}
    http {{
        proxy_cache_path /var/lib/nginx/cache keys_zone=all:1m;
        proxy_cache all;
        proxy_cache_valid any 1h;
        add_header X-Cache $upstream_cache_status always;
        server {{
            listen 127.0.0.1:{CACHE};
            proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
            location / {{ proxy_pass http://127.0.0.1:5000; }}
            location /monitoring/ {{ proxy_pass http://127.0.0.1:5100/; }}
        }}
        server {{
            listen 127.0.0.1:{WITHOUT_HEADER};
            location / {{ proxy_pass http://127.0.0.1:5000; }}
        }}
        server {{
            listen 127.0.0.1:{UNLISTED};
            proxy_bind 127.0.0.9;
            proxy_set_header X-Forwarded-For $remote_addr;
            location / {{ proxy_pass http://127.0.0.1:5000; }}
        }}
    }}
"""
# nginx sends version 1 of the PROXY protocol, and the others version 2. All pass TLS through to the second region.
TCP_CONFIGS = {
    "haproxy": f"""
        listen registry
            mode tcp
            bind 127.0.0.1:{TCP}
            option httpchk GET /readyz
            server node 127.0.0.2:5000 send-proxy-v2 check check-ssl verify required ca-file registry.crt
    """,
    "nginx": f"""
        load_module /usr/lib/nginx/modules/ngx_stream_module.so;
        events {{}}
        stream {{ server {{ listen 127.0.0.1:{TCP}; proxy_pass 127.0.0.2:5000; proxy_protocol on; }} }}
    """,
    "traefik": """
        tcp:
          routers: {node: {rule: "HostSNI(`*`)", service: node}}
          services:
            node:
              loadBalancer: {serversTransport: node, servers: [{address: "127.0.0.2:5000"}]}
          serversTransports:
            node: {proxyProtocol: {version: 2}}
    """,
}


def start_proxy(proxy: str, config: str) -> None:
    file = Path("traefik/longshore.yaml" if proxy == "traefik" else "proxy.conf").resolve()
    file.write_text(config.rstrip() + "\n")
    arguments = {
        "haproxy": ["-db", "-f", str(file)],
        "nginx": ["-g", "daemon off;", "-c", str(file)],
        "traefik": ["--configfile", "traefik/traefik.yaml"],
    }
    start("proxy", proxy, *arguments[proxy])


def get(port: int, client: str, path: str, headers: dict[str, str] | None = None) -> HTTPResponse:
    source = (client, 0)
    if port == TCP:
        context = ssl.create_default_context(cafile="trust/ca.crt")
        context.check_hostname = False
        connection = HTTPSConnection("127.0.0.1", port, context=context, timeout=DEADLINE_S, source_address=source)
    else:
        connection = HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S, source_address=source)
    connection.request("GET", path, headers=headers or {})
    return connection.getresponse()


def cache_status(path: str) -> str:
    response = get(CACHE, INSIDE, path)
    response.read()
    return response.headers["X-Cache"]


def cache_shares_nothing_of_a_network_grant() -> None:
    manifest = get(CACHE, INSIDE, MANIFEST)
    digest = manifest.headers["Docker-Content-Digest"]
    layer = json.load(manifest)["layers"][0]["digest"]
    for path in [f"blobs/{layer}", "manifests/v1", f"manifests/{digest}", f"referrers/{digest}", "tags/list"]:
        for client, status in [(INSIDE, 200), (OUTSIDE, 401), (INSIDE, 200)]:
            response = get(CACHE, client, f"/v2/team/app/{path}")
            response.read()
            assert (response.status, response.headers["X-Cache"]) == (status, "MISS"), (client, path)


def cache_keeps_only_the_consoles_assets() -> None:
    page = get(CACHE, INSIDE, "/console/login").read().decode()
    asset = next(text for text in page.split('"') if "?v=" in text)
    until("the asset to be cached", lambda: cache_status(asset) == "HIT")
    for path in ["/", "/v2", "/v2/", "/token", "/readyz", "/unknown", "/api/v1/whoami", "/monitoring/metrics"]:
        assert [cache_status(path), cache_status(path)] == ["MISS", "MISS"], path


def proxy_that_hides_its_client_earns_no_grant() -> None:
    for port in [WITHOUT_HEADER, UNLISTED]:
        response = get(port, OUTSIDE, MANIFEST)
        assert response.status == 401 and b"http.trusted_proxies" in response.read(), port


def proxy_header_decides_the_network_grant() -> None:
    assert get(TCP, INSIDE, MANIFEST).status == 200
    assert get(TCP, OUTSIDE, MANIFEST).status == 401
    assert get(TCP, OUTSIDE, MANIFEST, {"X-Forwarded-For": INSIDE}).status == 401


def check_default_nginx(login: dict[str, str]) -> Iterator[Check]:
    def download_of_unknown_length_needs_http_1_1() -> None:
        cli("role set ci operate")
        response = get(CACHE, INSIDE, "/api/v1/export?prefix=team/app/tags", login)
        assert response.status == 400 and b"proxy_http_version" in response.read(), response.status

    start_proxy("nginx", NGINX_HTTP)
    until("nginx", lambda: get(CACHE, INSIDE, "/healthz").status == 200)
    yield cache_shares_nothing_of_a_network_grant
    yield cache_keeps_only_the_consoles_assets
    yield proxy_that_hides_its_client_earns_no_grant
    yield download_of_unknown_length_needs_http_1_1
    stop("proxy")


def check_tcp_balancer(proxy: str, login: dict[str, str]) -> Iterator[Check]:
    start_proxy(proxy, TCP_CONFIGS[proxy])
    # A strict read shows that the region has applied the grant.
    until(proxy, lambda: get(TCP, INSIDE, MANIFEST, login | {"Longshore-Consistency": "strict"}).status == 200)
    yield proxy_header_decides_the_network_grant
    stop("proxy")
