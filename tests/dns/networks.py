"""Checks routing, probes, name lookups and `doctor` on imperfect networks. Times are printed, and not required."""

import collections
import concurrent.futures
import contextlib
import json
import os
import random
import shutil
import sys
import tempfile
import time
from pathlib import Path

from cities import ROOT_SERVER, Host, Parent, Resolver, faults
from world import NAME, PARIS, REGIONS, run, until

REGISTRY_PORT = 443
NEAREST = {"osaka": "tokyo", "lyon": "paris", "oregon": "virginia"}
# Each resolver, with the number of networks that it sends from.
RESOLVERS = [("unbound", 1), ("named", 1), ("pdns_recursor", 1), ("dnsmasq", 1), ("unbound", 32), ("pdns_recursor", 32)]
WARM_UP, COUNTED = 20, 30
NAT_PORTS, NAT_HOLD_S = 64, 120
DICE = random.Random(1)
nodes = {}


class Node(Host):
    def __init__(self, city):
        super().__init__(city, REGIONS[city])
        self.write("node.toml", f"""
            http = {{ listen = "{self.address}:{REGISTRY_PORT}", plain = true }}
            peer = {{ listen = "{self.address}:7000", address = "{city}.example.com:7000" }}
            storage = {{ data = "{self.directory}/data", reserve_bytes = "64MiB" }}
            dns = {{ listen = "{self.address}:53", addresses = ["{self.address}"] }}
        """)
        self.start("longshore-node", "--config", "node.toml")
        options = ["--node", f"{self.address}:7000", "--region", city]
        if self.address == PARIS:
            until("the first region", lambda: self.run("cluster-cli", "init", "--open", *options))
        else:
            token = json.loads(nodes["paris"].cli("token", "create", "--join", "--json"))["token"]
            join = ["cluster-cli", "join", f"{PARIS}:7000", "--token", token]
            until(f"{city} to join", lambda: self.run(*join, *options))

    def cli(self, *arguments, **options):
        return self.run("cluster-cli", *arguments, "--endpoint", f"{self.address}:7000", **options)

    def in_rotation(self):
        return {row["region"] for row in json.loads(self.cli("dns", "show", "--json"))["regions"] if row["is_answered"]}

    def findings(self, check):
        return [row for row in json.loads(self.cli("doctor", "--json", check=False))["checks"] if row["check"] == check]


@contextlib.contextmanager
def fault(drops):
    faults.append(drops)
    yield
    faults.remove(drops)


def await_rotation():
    until("the rotation", lambda: all(node.in_rotation() == set(REGIONS) for node in nodes.values()))


def nearest_region(_parent):
    """The resolvers of one city work simultaneously, and no two of the 32 networks share a /16."""
    right, networks = collections.Counter(), iter(range(256))
    for city, region in NEAREST.items():
        resolvers = []
        for program, count in RESOLVERS:
            address = f"10.{next(networks)}.0.1"
            sources = [f"10.{next(networks)}.0.1" for _ in range(count) if count > 1]
            resolvers.append(Resolver(city, address, program, sources))
        with concurrent.futures.ThreadPoolExecutor(len(resolvers)) as pool:
            found = pool.map(lambda resolver: [resolver.look_up() for _ in range(WARM_UP + COUNTED)], resolvers)
        for kind, answers in zip(RESOLVERS, found, strict=True):
            assert all(answers), f"a lookup through {kind} failed: {answers}"
            first, later = (part.count(REGIONS[region]) for part in (answers[:WARM_UP], answers[WARM_UP:]))
            print(f"{city}, {kind}: {region} in {first} of the first {WARM_UP} answers, then in {later} of {COUNTED}")
            right[kind] += later
    total = COUNTED * len(NEAREST)
    print(f"{right.total()} of {total * len(RESOLVERS)} answers name the nearest region")
    assert right.total() >= 0.95 * total * len(RESOLVERS) and min(right.values()) >= 0.85 * total, right


def probes_behind_nat(_parent):
    """Each node has 64 ports for a destination, and a port is free two minutes after its last packet."""
    ports, peak = collections.defaultdict(dict), collections.Counter()

    def has_no_port(source, target, tcp_ports):
        if source not in nodes.values() or tcp_ports[1:] not in [(REGISTRY_PORT,), (7000,)]:
            return False
        now, key = time.monotonic(), (source, target, tcp_ports[1])
        ports[key] = {port: used for port, used in ports[key].items() if now < used + NAT_HOLD_S}
        if tcp_ports[0] in ports[key] or len(ports[key]) < NAT_PORTS:
            ports[key][tcp_ports[0]] = now
        peak[tcp_ports[1]] = max(peak[tcp_ports[1]], len(ports[key]))
        return tcp_ports[0] not in ports[key]

    with fault(has_no_port):
        for _ in range(NAT_HOLD_S // 2 + 5):
            assert nodes["paris"].in_rotation() == set(REGIONS), peak
            time.sleep(2)
    print(f"most NAT ports in use, by destination port: {dict(peak)}")
    assert 0 < peak[REGISTRY_PORT] < NAT_PORTS, peak


def failed_registry(_parent):
    tokyo, established = nodes["tokyo"], set()

    def is_to_registry(_source, target, ports):
        return target == tokyo and ports[1:] == (REGISTRY_PORT,)

    def remember(source, target, ports):
        if is_to_registry(source, target, ports):
            established.add(ports)

    cases = {
        "a firewall stops new connections": lambda *packet: is_to_registry(*packet) and packet[2] not in established,
        "the registry's port is silent": is_to_registry,
        "the machine is dead": lambda source, target, _ports: tokyo in (source, target),
    }
    for label, drops in cases.items():
        with fault(remember):
            time.sleep(5)
        with fault(drops):
            took = until("tokyo to leave the rotation", lambda: "tokyo" not in nodes["paris"].in_rotation())
        print(f"{label}: out of the rotation after {took:.1f} s")
        await_rotation()


def packet_loss(_parent):
    lossy = {nodes["virginia"], nodes["tokyo"]}
    for share in (0, 0.001, 0.1):
        with fault(lambda source, target, _ports, share=share: {source, target} == lossy and DICE.random() < share):
            rows = nodes["paris"].findings("packet_loss")
        warned = [row for row in rows if row["result"] != "ok"]
        print(f"{share:.1%} loss: {[row['message'] for row in warned] or 'no warning'}")
        assert len(rows) == 6, rows
        assert {frozenset([row["region"], row["peer"]]) for row in warned} == (
            {frozenset(["virginia", "tokyo"])} if share > 0.01 else set()
        ), rows


def name_server_outage(parent):
    """The last module in nsswitch.conf reports an outage as a missing name."""

    def unresolved():
        return {row["peer"] for row in nodes["paris"].findings("dns") if row["result"] == "failed" and row["peer"]}

    parent.server.terminate()
    parent.server.wait()
    assert not unresolved()
    parent.publish([record for record in records() if not record.startswith("tokyo ")])
    until("the nodes to forget a deleted name", lambda: unresolved() == {"tokyo"})
    parent.publish(records())


def records():
    delegation = nodes["paris"].cli("dns", "delegation").splitlines() if nodes else []
    return [f"{city} A {address}" for city, address in REGIONS.items()] + [line.strip() for line in delegation]


def main():
    assert os.getpid() == 1, "start it with tests/dns/networks"
    checks = [nearest_region, probes_behind_nat, failed_registry, packet_loss, name_server_outage]
    checks = [{check.__name__: check for check in checks}[name] for name in sys.argv[1:]] or checks
    os.chdir(tempfile.mkdtemp(prefix="longshore-networks-"))
    print(f"logs are in {os.getcwd()}")
    os.environ.update(NO_PROXY="*", no_proxy="*", LONGSHORE_HOME=os.path.abspath("home"))
    run("mount", "-t", "tmpfs", "none", "/run")
    for name, text in {"resolv.conf": f"nameserver {ROOT_SERVER}\n", "nsswitch.conf": "hosts: dns files\n"}.items():
        Path(name).write_text(text)
        run("mount", "--bind", name, f"/etc/{name}")
    parent = Parent()
    parent.publish(records())
    for city in REGIONS:
        nodes[city] = Node(city)
    nodes["paris"].cli("dns", "set", NAME)
    await_rotation()
    parent.publish(records())
    for check in checks:
        check(parent)
    print(f"{len(checks)} passed, 0 failed")
    shutil.rmtree(os.getcwd(), ignore_errors=True)


main()
