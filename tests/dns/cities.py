"""Hosts in network namespaces, with a router between them that delays and drops packets."""

import contextlib
import fcntl
import heapq
import itertools
import json
import os
import select
import socket
import struct
import tarfile
import threading
import time
from pathlib import Path

from world import NAME, REGIONS, run, start, until

ROUND_TRIPS_MS = {"paris virginia": 80, "tokyo virginia": 150, "paris tokyo": 220}
ROUND_TRIPS_MS |= {"paris sydney": 280, "sydney virginia": 200, "sydney tokyo": 110}
ROUND_TRIPS_MS |= {"oregon paris": 140, "oregon virginia": 70, "oregon tokyo": 100}
ROUND_TRIPS_MS |= {"lyon paris": 10, "lyon virginia": 88, "lyon tokyo": 226}
ROUND_TRIPS_MS |= {"osaka paris": 228, "osaka virginia": 158, "osaka tokyo": 10}
ROOT_SERVER = "198.18.0.1"
TUNSETIFF, TUN_WITHOUT_HEADER = 0x400454CA, 0x1001
hosts = {}
# Functions of (source host, destination host, TCP ports) that say whether to drop a packet.
faults = []


def route():
    # Otherwise a busy machine adds to the round trips. The priority applies only to this thread.
    with contextlib.suppress(PermissionError):
        os.nice(-15)
    queue, order = [], itertools.count()
    while True:
        devices = {host.device: host for host in list(hosts.values())}
        timeout = max(0, queue[0][0] - time.monotonic()) if queue else 0.1
        for device in select.select(devices, [], [], timeout)[0]:
            packet, source = os.read(device, 65536), devices[device]
            target = hosts.get(socket.inet_ntoa(packet[16:20]))
            ports = struct.unpack("!HH", packet[20:24]) if packet[9] == socket.IPPROTO_TCP else ()
            if target not in (None, source) and not any(drops(source, target, ports) for drops in list(faults)):
                delay = ROUND_TRIPS_MS.get(" ".join(sorted([source.city, target.city])), 2) / 2000
                if source.local != source.address:
                    packet = packet[:12] + socket.inet_aton(source.address) + packet[16:]
                if target.local != target.address:
                    packet = packet[:16] + socket.inet_aton(target.local) + packet[20:]
                heapq.heappush(queue, (time.monotonic() + delay, next(order), target.device, packet))
        while queue and queue[0][0] <= time.monotonic():
            os.write(*heapq.heappop(queue)[2:])


class Host:
    def __init__(self, city, address, is_behind_nat=False):
        self.city, self.address = city, address
        # This translation keeps all checksums.
        self.local = address.replace("192.0.2.", "10.0.184.") if is_behind_nat else address
        self.directory = Path(address).absolute()
        self.directory.mkdir()
        self.device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(self.device, TUNSETIFF, struct.pack("16sH22x", b"eth0", TUN_WITHOUT_HEADER))
        run("ip", "netns", "add", address)
        run("ip", "link", "set", "eth0", "netns", address)
        steps = f"link set lo up\nlink set eth0 up\naddress add {self.local} dev eth0\nroute add default dev eth0\n"
        run("ip", "-n", address, "-batch", "-", stdin=steps)
        self.enter = ["nsenter", f"--net=/run/netns/{address}", f"--wd={self.directory}"]
        if not hosts:
            threading.Thread(target=route, daemon=True).start()
        hosts[address] = self

    def run(self, *command, **options):
        return run(*self.enter, *command, **options)

    def start(self, *command):
        return start(self.address, *self.enter, *command)

    def write(self, name, text):
        (self.directory / name).write_text(text)


class Resolver(Host):
    """Unbound, BIND, PowerDNS or dnsmasq. Unbound and PowerDNS can send from several `sources`.

    Only the root server, the files and the permitted addresses differ from the defaults. dnsmasq has no cache, and
    forwards to the regions.
    """

    def __init__(self, city, address, program, sources=()):
        super().__init__(city, address)
        self.program = program
        run("ip", "-n", address, "-batch", "-", stdin="".join(f"address add {one} dev eth0\n" for one in sources))
        hosts.update(dict.fromkeys(sources, self))
        self.write("hints", f". 3600 NS ns.\nns. 3600 A {ROOT_SERVER}\n")
        if program == "unbound":
            self.write("conf", f"""
                server:
                    interface: {address}
                    access-control: 0.0.0.0/0 allow
                    username: ""
                    chroot: ""
                    pidfile: ""
                    directory: "{self.directory}"
                    root-hints: hints
                    {" ".join(f"outgoing-interface: {one}" for one in sources)}
                remote-control:
                    control-enable: yes
                    control-interface: {self.directory}/control
            """)
            self.start("unbound", "-dd", "-c", "conf")
        elif program == "pdns_recursor":
            self.write("recursor.conf", f"query-local-address={','.join(sources) or address}\n")
            options = ["--allow-from=0.0.0.0/0", "--dont-query=", "--dnssec=off", "--security-poll-suffix="]
            files = ["--config-dir=.", "--socket-dir=.", "--hint-file=hints"]
            self.start(program, f"--local-address={address}", *options, *files)
        elif program == "dnsmasq":
            servers = [f"--server=/{NAME}/{one}" for one in REGIONS.values()] + [f"--server={ROOT_SERVER}"]
            self.start(program, "--keep-in-foreground", "--conf-file=", "--pid-file=", "-R", "--cache-size=0", *servers)
        else:
            self.write("key", run("tsig-keygen", "control"))
            self.write("conf", """
                include "key";
                options { pid-file none; session-keyfile none; allow-recursion { any; }; dnssec-validation no; };
                controls { inet 127.0.0.1 allow { localhost; } keys { control; }; };
                zone "." { type hint; file "hints"; };
            """)
            self.start("named", "-g", "-c", "conf")
        until(program, lambda: self.ask("ns.example.com") == ROOT_SERVER)

    def ask(self, name):
        """With the patience of glibc."""
        lines = self.run("dig", "+short", "+time=5", "+tries=2", f"@{self.address}", name, check=False).splitlines()
        return " ".join(line for line in lines if line[:1].isdigit())

    def look_up(self):
        if self.program == "unbound":
            self.run("unbound-control", "-c", "conf", "flush_type", NAME, "A")
        elif self.program == "pdns_recursor":
            self.run("rec_control", "--config-dir=.", "--socket-dir=.", "wipe-cache-typed", "A", NAME)
        elif self.program == "named":
            self.run("rndc", "-k", "key", "flushname", NAME)
        return self.ask(NAME)

    def expire_delegation(self):
        """Does to Unbound or BIND what the TTL of the NS records does within an hour."""
        if self.program == "unbound":
            self.run("unbound-control", "-c", "conf", "flush_zone", NAME)
            # It also avoids a server that has failed, for 15 minutes.
            self.run("unbound-control", "-c", "conf", "flush_infra", "all")
        else:
            self.run("rndc", "-k", "key", "flushtree", NAME)


class Docker(Host):
    def __init__(self, city, address, resolver, trusted):
        super().__init__(city, address)
        self.write("resolv.conf", f"nameserver {resolver.address}\n")
        here = self.directory
        self.start("unshare", "--mount", "sh", "-ec", f"""
            mount --bind resolv.conf /etc/resolv.conf
            mount -t tmpfs none /run
            SSL_CERT_FILE={trusted} exec dockerd --data-root {here}/data -H unix://{here}/socket \\
                --bridge=none --iptables=false --storage-driver=vfs
        """)
        until("Docker", lambda: self.docker("info"))
        self.image = f"{NAME}/team/{city}"

    def docker(self, *arguments, **options):
        return self.run("docker", "--config", "config", "-H", f"unix://{self.directory}/socket", *arguments, **options)

    def push(self):
        (self.directory / "payload").write_bytes(os.urandom(200_000))
        with tarfile.open(self.directory / "layer.tar", "w") as layer:
            layer.add(self.directory / "payload", "payload")
        made = self.docker("import", "layer.tar", self.image).strip()
        self.docker("push", self.image)
        self.pushed = made
        return self.docker("image", "rm", self.image)

    def pull(self, pusher):
        self.docker("pull", pusher.image)
        assert self.docker("image", "inspect", "--format", "{{.Id}}", pusher.image).strip() == pusher.pushed
        return self.docker("image", "rm", pusher.image)


class Parent(Host):
    """The root zone and example.com."""

    def __init__(self):
        super().__init__("paris", ROOT_SERVER)
        self.head = f"$TTL 86400\n@ SOA ns hostmaster 1 3600 600 604800 30\n@ NS ns\nns A {ROOT_SERVER}\n"
        self.write("root.zone", f"{self.head}example.com. NS ns.example.com.\nns.example.com. A {ROOT_SERVER}\n")
        self.write("conf", f"""
server:
    listen: {ROOT_SERVER}
    rundir: {self.directory}
database:
    storage: {self.directory}
zone:
  - domain: .
    file: {self.directory}/root.zone
  - domain: example.com
    storage: {self.directory}
""")
        self.server = None
        self.publish([])

    def publish(self, records):
        if self.server:
            self.server.terminate()
            self.server.wait()
        self.write("example.com.zone", self.head + "".join(f"{record}\n" for record in records))
        self.server = self.start("knotd", "-c", "conf")


class Internet(Parent):
    """Adds a CA with its own resolver."""

    def __init__(self):
        super().__init__()
        resolver = Resolver("paris", "198.18.9.1", "unbound")
        names = ["-subj", "/CN=ca", "-addext", f"subjectAltName=IP:{ROOT_SERVER}"]
        names += ["-addext", "basicConstraints=CA:FALSE"]
        self.run("openssl", "req", "-x509", "-nodes", *names, "-keyout", "acme.key", "-out", "acme.crt")
        ports = {"listenAddress": ":14000", "managementListenAddress": ":15000"}
        self.write("pebble.json", json.dumps({"pebble": ports | {"certificate": "acme.crt", "privateKey": "acme.key"}}))
        options = ["-config", "pebble.json", "-dnsserver", f"{resolver.address}:53"]
        self.start("env", "PEBBLE_VA_NOSLEEP=1", "pebble", *options)
        fetch = ["curl", "--cacert", "acme.crt", f"https://{ROOT_SERVER}:15000/roots/0"]
        until("the CA", lambda: self.run(*fetch))
        self.write("root.crt", self.run(*fetch))
