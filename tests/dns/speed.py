"""What a query costs a node, beside Knot DNS and CoreDNS with one fixed answer. Only `run speed` starts this."""

import json
import os
import re
import statistics
import subprocess
from pathlib import Path

import world
from world import NAME, PARENT, PARIS, addresses, cli, run, start, until

COREDNS = "192.0.2.13"
ROUNDS, SECONDS = 5, 3


def dnsperf(server, name, rate, seconds):
    """Each query has a client subnet."""
    Path("queries").write_text(f"{name} A\n")
    return ["dnsperf", "-s", server, "-d", "queries", "-Q", str(rate), "-l", str(seconds), "-E", "8:000118000a0102"]


def cpu_s(process):
    fields = Path(f"/proc/{process.pid}/stat").read_text().split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def cost(process, server, name):
    """Microseconds of CPU a query, and p99 in milliseconds, at 20,000 a second."""
    before = cpu_s(process)
    with open("times", "w") as times:
        subprocess.run([*dnsperf(server, name, 20_000, SECONDS), "-v"], stdout=times, check=True)
    spent, said = cpu_s(process) - before, Path("times").read_text()
    took = sorted(float(line.split()[-1]) for line in said.splitlines() if line.startswith("> NOERROR"))
    assert len(took) == int(re.search(r"Queries sent: +(\d+)", said)[1]), said[-700:]
    return 1e6 * spent / len(took), 1e3 * took[len(took) * 99 // 100]


def pulls():
    options = "--size 1MiB --count 4000 --no-machine --json".split()
    return json.loads(cli("bench", "pull", f"http://{PARIS}:5000", *options))["per_second"]


def pulls_beside_queries(server, name):
    asking = start("dnsperf", *dnsperf(server, name, 10_000, 100))
    try:
        return pulls()
    finally:
        asking.kill()
        asking.wait()


def speed():
    """Needs a release build, `dnsperf` and `coredns`."""
    run("ip", "address", "add", COREDNS, "dev", "lo")
    Path("core.zone").write_text(f"@ 30 SOA ns hostmaster 1 3600 600 604800 30\nns 30 A {COREDNS}\n")
    Path("Corefile").write_text(f"example.com {{\n bind {COREDNS}\n file core.zone\n}}\n")
    servers = {
        "node": (world.nodes["paris"], PARIS, NAME),
        "Knot DNS": (world.others["knot"], PARENT, "ns.example.com"),
        "CoreDNS": (start("coredns", "coredns"), COREDNS, "ns.example.com"),
    }
    until("CoreDNS", lambda: addresses(COREDNS, "ns.example.com"))
    rounds = [[cost(*server) for server in servers.values()] for _ in range(ROUNDS)]
    medians = [[statistics.median(figures) for figures in zip(*costs)] for costs in zip(*rounds)]
    told = [f"{name} {cpu:.1f} µs (node: {medians[0][0] / cpu:.2f} of it), p99 {p99:.2f} ms" for name, (cpu, p99) in zip(servers, medians)]
    # Pulls use up the processors, so whoever asks and whoever answers takes from them.
    for name in ["node", "Knot DNS"]:
        kept = statistics.median(pulls_beside_queries(*servers[name][1:]) / pulls() for _ in range(ROUNDS))
        told.append(f"pulls beside 10,000 queries a second to {name}: {kept:.2f}")
    # As in a data centre, where the link is used up before the processors are.
    for words in [
        "qdisc add dev lo root handle 1: htb",
        "class add dev lo parent 1: classid 1:1 htb rate 10gbit burst 8m cburst 8m quantum 65536",
        "filter add dev lo parent 1: protocol ip u32 match ip sport 5000 0xffff flowid 1:1",
    ]:
        run("tc", *words.split())
    kept = statistics.median(pulls_beside_queries(PARIS, NAME) / pulls() for _ in range(ROUNDS))
    run("tc", "qdisc", "delete", "dev", "lo", "root")
    return "; ".join([*told, f"to the node, with pulls over 10 Gbit/s: {kept:.2f}"])
