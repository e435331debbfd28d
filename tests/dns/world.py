"""Three regions, the zone above them (Knot DNS) and a validating resolver (Unbound). Only `run` starts this, in namespaces."""

import base64
import contextlib
import fcntl
import json
import os
import socket
import struct
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import dns.edns
import dns.exception
import dns.message
import dns.query

NAME = "registry.example.com"
REGIONS = {"paris": "192.0.2.1", "virginia": "192.0.2.2", "tokyo": "192.0.2.3"}
PLACES = {"paris": "48.86,2.35", "virginia": "39.04,-77.49", "tokyo": "35.68,139.69"}
PARIS, VIRGINIA, TOKYO = REGIONS.values()
PARENT, RESOLVER, ORACLE = "192.0.2.10", "192.0.2.11", "192.0.2.12"
PATIENCE_S = 120
nodes, others = {}, {}


def run(*command, check=True, stdin=""):
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=PATIENCE_S)
    assert not check or done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def cli(*arguments, check=True):
    return run("cluster-cli", *arguments, check=check)


def start(name, *command):
    return subprocess.Popen(command, stdout=open(f"{name}.log", "a"), stderr=subprocess.STDOUT)


def until(what, condition):
    """Gives the seconds that it took."""
    began, last = time.monotonic(), None
    while time.monotonic() - began < PATIENCE_S:
        try:
            if condition():
                return time.monotonic() - began
        except (AssertionError, OSError, dns.exception.Timeout) as error:
            last = error
        time.sleep(0.05)
    raise AssertionError(f"waited in vain for {what}: {last}")


def ask(server, name=NAME, kind="A", client=None):
    options = [dns.edns.ECSOption(client, 24)] if client else []
    question = dns.message.make_query(name, kind, use_edns=0, want_dnssec=True, options=options)
    return dns.query.udp_with_fallback(question, server, timeout=5)[0]


def addresses(server, name=NAME, client=None):
    sets = ask(server, name, "A", client).answer
    return sorted(record.address for records in sets if records.rdtype == 1 for record in records)


def all_well():
    def is_so():
        shown = [json.loads(cli("dns", "show", "--json", "--endpoint", f"{one}:7000")) for one in REGIONS.values()]
        serials = {ask(one, kind="SOA").answer[0][0].serial for one in REGIONS.values() if ask(one).answer}
        well = [region["is_answered"] for one in shown for region in one["regions"]]
        return well == [True] * 9 and serials == {max(one["changed"] for one in shown)}

    until("all regions to be well, and to agree", is_so)


def start_node(region):
    nodes[region] = start(region, "longshore-node", "--config", f"{region}.toml")


def restart_node(region):
    nodes[region].kill()
    nodes[region].wait()
    start_node(region)


def configure(region, port=5000, door="plain = true", more=""):
    address = REGIONS[region]
    Path(f"{region}.toml").write_text(f"""
        http = {{ listen = "{address}:{port}", {door} }}
        peer.listen = "{address}:7000"
        metrics.listen = "127.0.0.1:0"
        storage = {{ data = "{os.getcwd()}/{region}", reserve_bytes = "64MiB" }}
        region.location = "{PLACES[region]}"
        raft.profile = "lan"
        dns = {{ listen = "{address}:53", addresses = ["{address}"], countries = "countries.csv", rate_limit = 100000 }}
        {more}
    """)


def reconfigure(more):
    for region in REGIONS:
        configure(region, more=more)
        cli("node", "reload", "--node", f"{REGIONS[region]}:7000")


def begin():
    assert os.getpid() == 1, "start it with tests/dns/run"
    os.chdir(tempfile.mkdtemp(prefix="longshore-dns-"))
    os.environ["LONGSHORE_HOME"] = os.path.abspath("home")
    os.environ["LONGSHORE_ENDPOINTS"] = ",".join(f"{address}:7000" for address in REGIONS.values())
    run("ip", "link", "set", "lo", "up")
    for address in [*REGIONS.values(), PARENT, RESOLVER, ORACLE]:
        run("ip", "address", "add", address, "dev", "lo")
    Path("resolv.conf").write_text(f"nameserver {RESOLVER}\n")
    run("mount", "--bind", "resolv.conf", "/etc/resolv.conf")
    # Docker's engine looks there for a containerd, and leaves files.
    run("mount", "-t", "tmpfs", "none", "/run")
    Path("countries.csv").write_text("10.0.0.0/8,FR\n")
    for region, address in REGIONS.items():
        configure(region)
        start_node(region)
        node = ["--node", f"{address}:7000", "--region", region]
        if address == PARIS:
            until("the first region", lambda: cli("init", "--open", *node))
        else:
            token = json.loads(cli("token", "create", "--join", "--json"))["token"]
            until(f"{region} to join", lambda: cli("join", f"{PARIS}:7000", "--token", token, *node))
    cli("dns", "set", NAME, "--caa", "ca.example.com")
    cli("dns", "txt", "_check.deep", 'a "text" ü', "long" * 100)
    cli("dns", "create-key")
    all_well()
    start_parent()


def start_parent():
    secret = base64.b64encode(os.urandom(32)).decode()
    Path("tsig").write_text(f"hmac-sha256:longshore:{secret}")
    head = f"$TTL 30\n@ SOA ns hostmaster 1 3600 600 604800 30\n@ NS ns\nns A {PARENT}\n"
    Path("example.com.zone").write_text(head + cli("dns", "delegation") + cli("dns", "ds"))
    Path("root.zone").write_text(f"{head}example.com. NS ns.example.com.\nns.example.com. A {PARENT}\n")
    Path("knot.conf").write_text(f"""
server:
    listen: {PARENT}
    rundir: {os.getcwd()}
database:
    storage: {os.getcwd()}
key:
  - id: longshore
    algorithm: hmac-sha256
    secret: {secret}
acl:
  - id: update
    key: longshore
    action: update
zone:
  - domain: .
    file: {os.getcwd()}/root.zone
  - domain: example.com
    storage: {os.getcwd()}
    dnssec-signing: on
    acl: update
""")
    others["knot"] = start("knot", "knotd", "-c", "knot.conf")
    until("the zone above", lambda: ask(PARENT, "example.com", "DNSKEY").answer)
    keys = ask(PARENT, "example.com", "DNSKEY").answer[0]
    Path("anchor").write_text("".join(f"example.com. IN DNSKEY {key}\n" for key in keys if key.flags == 257))


def publish_ds(line):
    script = f"server {PARENT}\nzone example.com\ndel {NAME} DS\nadd {line}\nsend\n"
    run("nsupdate", "-y", Path("tsig").read_text(), stdin=script)


@contextlib.contextmanager
def resolver():
    """With an empty cache. It trusts the key of the zone above, and nothing else."""
    Path("unbound.conf").write_text(f"""
        server:
            interface: {RESOLVER}
            outgoing-interface: {RESOLVER}
            access-control: 0.0.0.0/0 allow
            username: ""
            chroot: ""
            pidfile: ""
            directory: "{os.getcwd()}"
            use-syslog: no
            val-log-level: 2
            use-caps-for-id: yes
            module-config: "subnetcache validator iterator"
            send-client-subnet: 192.0.2.0/29
            max-ecs-tree-size-ipv4: 100000
            msg-cache-size: 64m
            trust-anchor-file: anchor
        stub-zone:
            name: example.com
            stub-addr: {PARENT}
    """)
    process = start("unbound", "unbound", "-d", "-c", "unbound.conf")
    try:
        until("the resolver", lambda: addresses(RESOLVER, "ns.example.com"))
        yield
    finally:
        process.kill()
        process.wait()


def far_client(delays_s):
    """Connections to the registries that come from 203.0.113.9, each with its delay: a TUN device that reflects packets.

    What is sent from a region's address to 203.0.113.9 comes back with both addresses swapped, which keeps all checksums.
    """
    tunsetiff, tun_without_header = 0x400454CA, 0x1001
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, tunsetiff, struct.pack("16sH22x", b"far", tun_without_header))
    run("ip", "link", "set", "far", "up")
    run("ip", "route", "add", "203.0.113.0/24", "dev", "far")

    def reflect():
        while packet := os.read(device, 2048):
            if delay_s := delays_s.get(socket.inet_ntoa(packet[12:16])):
                swapped = packet[:12] + packet[16:20] + packet[12:16] + packet[20:]
                threading.Timer(delay_s / 2, os.write, (device, swapped)).start()

    threading.Thread(target=reflect, daemon=True).start()
    return [socket.create_connection(("203.0.113.9", 5000), 10, (region, 0)) for region in delays_s]
