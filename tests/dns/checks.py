"""What other people's tools make of the nodes' answers. Each check gives a line of figures; times are told, not required."""

import ipaddress
import itertools
import json
import os
import random
import re
import shutil
import signal
import socket
import struct
import sys
import tarfile
import threading
import time
import traceback
from pathlib import Path

import dns.edns
import dns.flags
import dns.message
import dns.name
import dns.rcode

import world
from engine import failover, one_name
from speed import speed
from world import NAME, ORACLE, PARENT, PARIS, REGIONS, RESOLVER, TOKYO, VIRGINIA
from world import addresses, all_well, ask, cli, resolver, run, start, until


def rfc8906():
    """The tests of its section 8: options of dig, code, flags of the header, records in the answer, flags of EDNS."""
    cases = [
        ("+noedns soa", "NOERROR", "qr aa", 1, None),
        ("+noedns type1000", "NOERROR", "qr aa", 0, None),
        ("+noedns +cd soa", "NOERROR", "qr aa cd", 1, None),
        ("+noedns +ad soa", "NOERROR", "qr aa", 1, None),
        ("+noedns +zflag soa", "NOERROR", "qr aa", 1, None),
        ("+noedns +rec soa", "NOERROR", "qr aa rd", 1, None),
        ("+noedns +opcode=15 +header-only", "NOTIMP", "qr", 0, None),
        ("+noedns +tcp soa", "NOERROR", "qr aa", 1, None),
        ("+edns=0 soa", "NOERROR", "qr aa", 1, ""),
        ("+edns=1 soa", "BADVERS", "qr", 0, ""),
        ("+ednsopt=100 soa", "NOERROR", "qr aa", 1, ""),
        ("+ednsflags=0x40 soa", "NOERROR", "qr aa", 1, ""),
        ("+edns=1 +ednsflags=0x40 soa", "BADVERS", "qr", 0, ""),
        ("+edns=1 +ednsopt=100 soa", "BADVERS", "qr", 0, ""),
        # The RFC asks for DNSKEY to get a truncated answer; ours is too small for that.
        (f"+dnssec +bufsize=512 +ignore txt _check.deep.{NAME}", "NOERROR", "qr aa tc", 0, " do"),
        ("+dnssec soa", "NOERROR", "qr aa", 2, " do"),
        ("+edns=1 +dnssec soa", "BADVERS", "qr", 0, " do"),
        ("+cookie +nsid +expire +subnet=0.0.0.0/0 soa", "NOERROR", "qr aa", 1, ""),
    ]
    for options, code, flags, count, edns in cases:
        name = [] if NAME in options else [NAME]
        said = run("dig", f"@{PARIS}", "+noad", "+norec", "+nocookie", "+noednsneg", *options.split(), *name)
        extension = re.search(r"EDNS: version: 0, flags:(.*?);", said)
        assert all(part in said for part in [f"status: {code},", f"flags: {flags};", f"ANSWER: {count},"]), said
        assert (extension and extension[1]) == edns and "MBZ" not in said and "OPT=100" not in said, said
    return f"{len(cases)} cases"


def packet(options=b"", version=0, flags=0, questions=1, opts=1, name=NAME, kind=1):
    question = dns.name.from_text(name).to_wire() + struct.pack("!HH", kind, 1)
    opt = struct.pack("!BHHBBHH", 0, 41, 1232, 0, version, 0x8000, len(options)) + options
    return struct.pack("!6H", 7, flags, questions, 0, 0, opts) + question * questions + opt * opts


def option(code, digits):
    return struct.pack("!HH", code, len(bytes.fromhex(digits))) + bytes.fromhex(digits)


ODD = {
    "subnet /24": packet(option(8, "0001 18 00 0a0102")),
    "subnet /0": packet(option(8, "0001 00 00")),
    "subnet /56 of IPv6": packet(option(8, "0002 38 00 20010db8000100")),
    "bits beyond the prefix": packet(option(8, "0001 14 00 0a01ff")),
    "subnet too long": packet(option(8, "0001 18 00 0a010200")),
    "subnet too short": packet(option(8, "0001 18 00 0a01")),
    "prefix 33": packet(option(8, "0001 21 00 0a01020300")),
    "a scope in a query": packet(option(8, "0001 18 18 0a0102")),
    "family 0": packet(option(8, "0000 00 00")),
    "family 3": packet(option(8, "0003 08 00 0a")),
    "subnet cut off": packet(option(8, "0001 00")),
    "short cookie": packet(option(10, "0102")),
    "cookie alone": packet(option(10, "01" * 8), questions=0),
    "unknown option": packet(option(100, "01")),
    "EDNS 1": packet(version=1),
    "two OPT records": packet(opts=2),
    "no question": packet(questions=0),
    "two questions": packet(questions=2),
    "STATUS": packet(flags=2 << 11),
    "NOTIFY": packet(flags=4 << 11),
    "UPDATE": packet(flags=5 << 11, kind=6),
    "mixed case": packet(name=NAME.title()),
    "another zone": packet(name="example.net"),
    "absent name": packet(name=f"absent.{NAME}"),
}


def exchange(server, raw):
    with socket.create_connection((server, 53), 10) as stream:
        stream.sendall(struct.pack("!H", len(raw)) + raw)
        reader = stream.makefile("rb")
        return reader.read(int.from_bytes(reader.read(2), "big"))


def datagram(server, raw):
    with socket.socket(type=socket.SOCK_DGRAM) as own:
        own.settimeout(10)
        own.sendto(raw, (server, 53))
        return own.recv(4096)


def gdnsd():
    """Odd packets get the code, the AA flag, the OPT record and the echo of the subnet that gdnsd gives them."""
    os.makedirs("gdnsd/zones")
    folder = os.path.abspath("gdnsd")
    Path("gdnsd/config").write_text(f"options => {{ listen => {ORACLE}, run_dir => {folder}/run, state_dir => {folder}/state }}")
    Path(f"gdnsd/zones/{NAME}").write_text(f"@ 30 SOA ns hostmaster 1 3600 600 604800 30\n@ NS ns\nns A {ORACLE}\n@ A {PARIS}\n")
    start("gdnsd", "gdnsd", "-c", folder, "start")
    until("gdnsd", lambda: addresses(ORACLE))

    def told(server, raw, over):
        message = dns.message.from_wire(over(server, raw))
        # The scope is each server's own.
        subnets = [(one.address, one.srclen) for one in message.options if one.otype == dns.edns.ECS]
        return dns.rcode.to_text(message.rcode()), bool(message.flags & dns.flags.AA), message.edns, subnets

    ways = {"TCP": exchange, "UDP": datagram}
    both = {(what, way): (told(PARIS, raw, ways[way]), told(ORACLE, raw, ways[way])) for what, raw in ODD.items() for way in ways}
    different = {what: pair for what, pair in both.items() if pair[0] != pair[1]}
    assert not different, different
    return f"{len(ODD)} packets answered alike, over TCP and UDP"


def mutations():
    """A second decoder, dnspython, reads whatever is answered to damaged queries, and finds the same question in both."""
    dice, count = random.Random(1), 20_000
    for _ in range(count):
        raw = bytearray(dice.choice(list(ODD.values())))
        for _ in range(dice.randint(1, 4)):
            raw[dice.randrange(3, len(raw))] = dice.choice([0, 1, 12, 41, 0xC0, dice.randrange(256)])
        raw[2] &= 0x07
        response = dns.message.from_wire(exchange(PARIS, raw))
        if response.flags & dns.flags.AA:
            assert response.question == dns.message.from_wire(bytes(raw), question_only=True).question, raw.hex()
    return f"{count} packets"


def dnsviz():
    """No error and no warning, from the key of the zone above down."""
    names = [NAME, f"tokyo.{NAME}", f"_check.deep.{NAME}", f"absent.ns.{NAME}"]
    with resolver():
        probed = run("dnsviz", "probe", "-A", "-4", "-E", "-a", "example.com", "-x", f".:ns={PARENT}", *names)
    Path("dnsviz.json").write_text(probed)
    complaints = run("dnsviz", "grok", "-r", "dnsviz.json", "-l", "warning")
    assert not json.loads(complaints.strip() or "{}"), complaints
    judged = run("dnsviz", "print", "-r", "dnsviz.json", "-t", "anchor")
    # Its sign for secure, of the zone and of its delegation.
    assert f"\n{NAME} [.] [.]\n" in judged, judged
    return "secure, no error, no warning"


def validation():
    """Unbound validates answers and denials at each step of a rollover, and `dns check` agrees with it."""
    there = [("", kind) for kind in ["A", "NS", "SOA", "CAA", "DNSKEY", "NSEC"]] + [("tokyo.", "A"), ("_check.deep.", "TXT")]
    empty = [("", "AAAA"), ("", "HTTPS"), ("ns.", "A"), ("deep.", "TXT"), ("tokyo.", "DS")]
    absent = [(label, "A") for label in ["0.", "zz.", "a.b.tokyo.", "rome.ns.", "*.", "!.deep."]]

    def validate():
        all_well()
        with resolver():
            for case in there + empty + absent:
                told = ask(RESOLVER, case[0] + NAME, case[1])
                assert told.flags & dns.flags.AD and bool(told.answer) == (case in there), told
                assert (told.rcode() == dns.rcode.NXDOMAIN) == (case in absent), told
            cli("dns", "check")

    validate()
    cli("dns", "create-key")
    validate()
    old, new = cli("dns", "ds").splitlines()
    world.publish_ds(new)
    validate()
    cli("dns", "remove-key", old.split()[4], "--ds-withdrawn")
    validate()
    world.publish_ds(old)
    with resolver():
        assert ask(RESOLVER).rcode() == dns.rcode.SERVFAIL
        assert "validating resolvers will fail" in cli("dns", "check", check=False)
    world.publish_ds(new)
    return f"{len(there + empty + absent)} questions at 4 steps; a wrong DS record is found"


def subnets():
    """Through Unbound's cache each network gets what a plain search of map and countries says."""
    dice, near = random.Random(1), {"ES": PARIS, "MX": VIRGINIA, "KR": TOKYO}
    # Networks are the 65,536 /24 of 10.0.0.0/8, by their numbers.
    first = lambda number: ipaddress.ip_address("10.0.0.0") + number * 256
    cuts = [0, *sorted(dice.sample(range(1, 65536), 500)), 65536]
    expected, lines = [], ["172.16.0.0/12,KR\n"]
    for low, high in zip(cuts, cuts[1:]):
        country = dice.choice(list(near))
        expected += [near[country]] * (high - low)
        lines.append(f"{first(low)},{first(high) - 1},{country}\n")
    Path("next").write_text("".join(lines))
    os.rename("next", "countries.csv")
    for length in range(16, 25):
        size, region = 1 << 24 - length, dice.choice(list(REGIONS))
        lows = dice.sample(range(0, 65536, size), 30)
        cli("dns", "map", region, *(f"{first(low)}/{length}" for low in lows))
        for low in lows:
            expected[low : low + size] = [REGIONS[region]] * size
    for node in REGIONS.values():
        until("the new table", lambda: "country" in cli("dns", "explain", "172.16.0.1", "--endpoint", f"{node}:7000"))
    all_well()
    with resolver():
        for number in dice.sample(range(65536), 10_000):
            assert addresses(RESOLVER, client=str(first(number))) == [expected[number]], first(number)
    return "10000 networks"


def round_trips():
    """A network that reaches one region much faster is sent there by all."""
    streams = world.far_client({PARIS: 0.120, VIRGINIA: 0.020, TOKYO: 0.200})

    def is_learned():
        for stream in streams:
            stream.sendall(b"GET /v2/ HTTP/1.1\r\nhost: registry\r\n\r\n")
            stream.recv(4096)
        return all(addresses(node, client="203.0.113.0") == [VIRGINIA] for node in REGIONS.values())

    took = until("the network to be learned", is_learned)
    ways = json.loads(cli("dns", "explain", "203.0.113.77", "--json"))["ways"]
    return f"links of 20, 120 and 200 ms measured as {[way['round_trip_ms'] for way in ways]}, learned in {took:.0f} s"


def push():
    """Knot DNS follows a cordon, and refuses another key; ldns reads the export."""
    hosted = "hosted.example.com"
    cli("dns", "set", hosted, "--caa", "ca.example.com")
    command = ["cluster-cli", "dns", "push", "--server", PARENT, "--zone", "example.com", "--key-file"]
    Path("wrong").write_text("hmac-sha256:longshore:d3Jvbmc=")
    assert start("push", *command, "wrong").wait() == 1 and not addresses(PARENT, hosted)
    following = start("push", *command, "tsig", "--follow")
    until("all regions", lambda: addresses(PARENT, hosted) == [PARIS, VIRGINIA, TOKYO])
    cli("cordon", "tokyo")
    took = until("two regions", lambda: addresses(PARENT, hosted) == [PARIS, VIRGINIA])
    assert addresses(PARENT, f"tokyo.{hosted}") == [TOKYO]
    read = run("ldns-read-zone", stdin=cli("dns", "export"))
    assert len(read.splitlines()) == 8 and r'"a \"text\" \195\188"' in read, read
    cli("uncordon", "tokyo")
    # The first of its endpoints stops answering.
    world.nodes["paris"].send_signal(signal.SIGSTOP)
    frozen = until("the other two", lambda: addresses(PARENT, hosted) == [VIRGINIA, TOKYO])
    world.nodes["paris"].send_signal(signal.SIGCONT)
    following.kill()
    until("all regions", lambda: len(cli("dns", "export").splitlines()) == 9)
    cli("dns", "set", NAME, "--caa", "ca.example.com")
    return f"a cordon arrives in {took:.1f} s, a frozen region in {frozen:.1f} s"


def copy(source, destination):
    plain = ["--src-tls-verify=false", "--dest-tls-verify=false"]
    return run("skopeo", "--insecure-policy", "--command-timeout=60s", "copy", *plain, source, destination)


def new_image():
    layers = [f"layer{number}.tar" for number in range(5)]
    for name in layers:
        Path("payload").write_bytes(os.urandom(20_000))
        with tarfile.open(name, "w") as layer:
            layer.add("payload")
    return ":".join(["tarball", *layers])


def flapping():
    """No push of five layers fails while the answer changes every 2 s. LONGSHORE_PUSHES says how many there are."""
    count, done, seen = int(os.environ.get("LONGSHORE_PUSHES", 100)), threading.Event(), []

    def flip():
        for region in itertools.cycle(REGIONS):
            cli("dns", "map", region, "192.0.2.0/24")
            if done.wait(2):
                return

    cli("dns", "set", NAME, "--ttl", "1s", "--caa", "ca.example.com")
    world.reconfigure("log.access = true")
    flipping = threading.Thread(target=flip)
    flipping.start()
    try:
        with resolver():
            for number in range(count):
                copy(new_image(), f"docker://{NAME}:5000/checks/flapping/{number}:v1")
                seen += addresses(RESOLVER)
    finally:
        done.set()
        flipping.join()
        world.reconfigure("")
    assert set(seen) == set(REGIONS.values()), seen
    met = [set(re.findall(r"/v2/checks/flapping/(\d+)/", Path(f"{region}.log").read_text())) for region in REGIONS]
    split = sum(sum(str(number) in pushes for pushes in met) > 1 for number in range(count))
    assert split, "no push met two regions"
    return f"{count} pushes, {split} through several regions, {len(list(itertools.groupby(seen))) - 1} changes of the answer, no failure"


def certificate():
    """A region whose certificate has expired is left out, though it takes pushes, and is back with a new one."""
    request = run("openssl", "req", "-new", "-nodes", "-subj", f"/CN={NAME}", "-keyout", "tokyo.key")
    Path("request").write_text(request)
    Path("ca.conf").write_text(f"[ca]\ndatabase=issued\nserial=serial\n[any]\nCN=supplied\n[names]\nsubjectAltName=DNS:{NAME}\n")

    def issue(seconds):
        Path("issued").write_text("")
        options = "-batch -config ca.conf -name ca -policy any -extensions names -md sha256 -rand_serial -selfsign -notext"
        files = "-keyfile tokyo.key -in request -outdir . -out tokyo.crt"
        end = time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + seconds))
        run("openssl", "ca", *options.split(), *files.split(), "-enddate", end)

    issue(60)
    world.configure("tokyo", door='certificate = "tokyo.crt", key = "tokyo.key"')
    cli("dns", "map", "tokyo", "192.0.2.0/24")
    world.restart_node("tokyo")
    until("it to be named", lambda: addresses(TOKYO) == [TOKYO])
    until("it to be left out", lambda: all(addresses(node) == [PARIS] for node in REGIONS.values()))
    issue(3600)
    world.nodes["tokyo"].send_signal(signal.SIGHUP)
    all_well()
    return "out, and back"


def main():
    checks = [rfc8906, gdnsd, mutations, dnsviz, validation, subnets, round_trips, push, flapping, failover]
    # These leave the doors encrypted.
    checks += [certificate, one_name]
    checks = {one.__name__: one for one in checks}
    chosen, failed = [(checks | {"speed": speed})[name] for name in sys.argv[1:] or checks], False
    world.begin()
    for check in chosen:
        try:
            all_well()
            print(f"ok      {check.__name__}: {check()}", flush=True)
        except Exception:
            failed = True
            print(f"FAILED  {check.__name__}: {traceback.format_exc()}", flush=True)
    if failed:
        sys.exit(f"the logs are in {os.getcwd()}")
    for node in world.nodes.values():
        node.kill()
        node.wait()
    shutil.rmtree(os.getcwd())


main()
