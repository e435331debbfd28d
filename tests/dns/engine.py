"""Docker's engine as a client of the one name: it keeps connections, and waits long for a region that says nothing."""

import concurrent.futures
import contextlib
import json
import os
import signal
import ssl
import tarfile
import time
import urllib.request
from pathlib import Path

import world
from world import NAME, PARIS, REGIONS, RESOLVER, TOKYO, VIRGINIA
from world import addresses, all_well, cli, resolver, run, start, until


def docker(*arguments, stdin=""):
    return run("docker", "--config", "docker/config", "-H", f"unix://{os.getcwd()}/docker.sock", *arguments, stdin=stdin)


@contextlib.contextmanager
def engine(*options, believes="/dev/null"):
    here = os.getcwd()
    places = f"--data-root {here}/docker/data --exec-root {here}/docker/exec --pidfile {here}/docker.pid -H unix://{here}/docker.sock"
    alone = ["--bridge=none", "--iptables=false", "--storage-driver=vfs"]
    process = start("dockerd", "env", f"SSL_CERT_FILE={believes}", "dockerd", *places.split(), *alone, *options)
    try:
        until("the engine", lambda: docker("info"))
        yield
    finally:
        process.terminate()
        process.wait()


def push(image):
    """Pushes a new image and forgets it, so that the next pull has to fetch it. Gives its id."""
    Path("payload").write_bytes(os.urandom(1_000_000))
    with tarfile.open("rootfs.tar", "w") as layer:
        layer.add("payload")
    made = docker("import", "rootfs.tar", image).strip()
    docker("push", image)
    docker("image", "rm", image)
    return made


def pull(image, expected):
    docker("pull", image)
    assert docker("image", "inspect", "--format", "{{.Id}}", image).strip() == expected
    return docker("image", "rm", image)


def is_out():
    return all(addresses(node, client="192.0.2.0") in ([PARIS], [VIRGINIA]) for node in [PARIS, VIRGINIA])


def failover():
    """The nearest region is cordoned, killed, frozen or stopped, and Docker pulls by the name through Unbound."""
    image = f"{NAME}:5000/checks/dns:one"
    cli("dns", "map", "tokyo", "192.0.2.0/24")
    all_well()
    began = time.monotonic()
    cli("cordon", "tokyo")
    until("the cordon", is_out)
    figures = [f"cordon {time.monotonic() - began:.2f} s"]
    cli("uncordon", "tokyo")
    for ttl, how in [("30s", signal.SIGKILL), ("5s", signal.SIGKILL), ("5s", signal.SIGSTOP), ("30s", signal.SIGTERM)]:
        cli("dns", "set", NAME, "--ttl", ttl, "--caa", "ca.example.com")
        all_well()
        cli("transfer-leader", "tokyo")
        with engine("--insecure-registry", f"{NAME}:5000"):
            with resolver():
                made = push(image)
            # The worst case: the resolver has learned the address just now.
            with resolver():
                assert addresses(RESOLVER) == [TOKYO]
                figures.append(f"{how.name} of the leader at TTL {ttl}: {lose_tokyo(how, lambda: pull(image, made))}")
        world.restart_node("tokyo")
    return "; ".join(figures)


def lose_tokyo(how, pulls):
    tokyo, began = world.nodes["tokyo"], time.monotonic()
    tokyo.send_signal(how)
    if how != signal.SIGTERM:
        with concurrent.futures.ThreadPoolExecutor() as pool:
            out = pool.submit(until, "the region to be left out", is_out)
            pulled = until("a pull", pulls)
        return f"out {out.result():.1f} s, pull {pulled:.1f} s"
    count = 0
    while tokyo.poll() is None:
        assert time.monotonic() - began < world.PATIENCE_S, "it does not end"
        count += bool(pulls())
    ended = time.monotonic() - began
    pulls()
    return f"ended after {ended:.0f} s, none of {count + 1} pulls failed"


def one_name():
    """All of it together: the cluster orders its certificate, Docker logs in once, and a region dies between push and pull."""
    image, address = f"{NAME}/team/app:v1", "127.0.0.1"
    names = ["-subj", "/CN=pebble", "-addext", f"subjectAltName=IP:{address}", "-addext", "basicConstraints=CA:FALSE"]
    run("openssl", "req", "-x509", "-nodes", *names, "-keyout", "pebble.key", "-out", "pebble.crt")
    doors = {"listenAddress": f"{address}:14000", "managementListenAddress": f"{address}:15000"}
    Path("pebble.json").write_text(json.dumps({"pebble": doors | {"certificate": "pebble.crt", "privateKey": "pebble.key"}}))
    cli("dns", "set", NAME, "--ttl", "5s")
    cli("dns", "map", "tokyo", "192.0.2.0/24")
    with resolver():
        start("pebble", "env", "PEBBLE_VA_NOSLEEP=1", "pebble", "-config", "pebble.json", "-dnsserver", f"{RESOLVER}:53")
        context = ssl.create_default_context(cafile="pebble.crt")
        root = lambda: urllib.request.urlopen(f"https://{address}:15000/roots/0", context=context).read()
        until("the authority", lambda: Path("root.crt").write_bytes(root()))
        cli("cert", "set", "--acme", f"https://{address}:14000/dir", "--agree-terms", "--ca-file", "pebble.crt")
        secret = cli("robot", "create", "ci").strip()
        cli("grant", "ci", "push", "team")
        cli("access", "require-login")
        for region in REGIONS:
            world.configure(region, 443, "cluster_certificate = true")
            world.restart_node(region)
            all_well()
        with engine(believes=os.path.abspath("root.crt")):
            assert "unauthorized" in refusal(lambda: docker("login", "-u", "ci", "--password-stdin", NAME, stdin="wrong"))
            docker("login", "-u", "ci", "--password-stdin", NAME, stdin=secret)
            until("the nearest region", lambda: addresses(RESOLVER) == [TOKYO])
            made = push(image)
            lost = lose_tokyo(signal.SIGKILL, lambda: pull(image, made))
            made = push(image)
            pull(image, made)
            docker("logout", NAME)
            assert refusal(lambda: pull(image, made))
    world.restart_node("tokyo")
    return f"login and push; the nearest region is killed: {lost}; push and pull with the same login"


def refusal(attempt):
    try:
        attempt()
    except AssertionError as error:
        return str(error)
    return ""
