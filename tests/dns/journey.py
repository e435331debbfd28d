"""Follows the deployment page, and judges routing by what clients get. Times are printed, and not required."""

import concurrent.futures
import contextlib
import os
import re
import shutil
import sys
import tempfile
import time
from pathlib import Path

from cities import ROOT_SERVER, Docker, Host, Internet, Resolver, faults
from world import NAME, REGIONS, run, start, until

PROGRAMS, DEBIAN, *CGROUPS = sys.argv[1:]
IS_RELEASE = Path(PROGRAMS, "SHA256SUMS").exists()
CONFIG = Path("config").absolute()
PAGE = Path("docs/operating/deployment.md").read_text()
ADDRESSES = REGIONS | {"sydney": "192.0.2.4"}
machines, resolvers, dockers = {}, {}, {}
pool = concurrent.futures.ThreadPoolExecutor(16)


def build_package():
    """The files of the release's package that matter to a node."""
    run("sh", "-ec", f"""
        install -D -s -t package/usr/bin {PROGRAMS}/longshore-node {PROGRAMS}/cluster-cli
        install -D -m 644 -t package/lib/systemd/system {CONFIG}/systemd/*.service
        install -D -m 644 -t package/usr/share/longshore {CONFIG}/systemd/node.toml
        for name in postinst prerm postrm; do install -D -t package/DEBIAN {CONFIG}/debian/$name; done
        sed 's/@VERSION@/0.1.0/; s/@ARCHITECTURE@/all/; /@[A-Z]/d' {CONFIG}/debian/control >package/DEBIAN/control
        mkdir OUT
        dpkg-deb -Znone --build package OUT/longshore_0.1.0_amd64.deb
        cp {ROOT_SERVER}/acme.crt OUT
    """)


def copy_release():
    run("sh", "-ec", f"install -D -m 644 -t OUT {PROGRAMS}/*_amd64.deb {ROOT_SERVER}/acme.crt")


class Machine(Host):
    """A container. It cannot set the clock, change global sysctls or load modules."""

    def __init__(self, city):
        super().__init__(city, ADDRESSES[city], is_behind_nat=city in ("paris", "sydney"))
        root = self.directory / city
        run("cp", "-a", DEBIAN, root)
        (root / "etc/resolv.conf").unlink(missing_ok=True)
        (root / "etc/resolv.conf").write_text(f"nameserver {resolvers[city][0].address}\n")
        if not (root / "usr/bin/sudo").exists():
            (root / "usr/bin/sudo").symlink_to("env")
        groups = "".join(f"mkdir {group}/{city}; echo $$ >{group}/{city}/cgroup.procs; " for group in CGROUPS)
        container = start(city, "sh", "-ec", f"""{groups}
            exec systemd-nspawn --boot --directory {root} --register=no --keep-unit --link-journal=no --console=pipe \\
                --resolv-conf=off --network-namespace-path /run/netns/{self.address} --bind-ro $PWD/OUT:/OUT </dev/null
        """)

        def has_booted():
            self.pid = run("pgrep", "--parent", str(container.pid), "--exact", "systemd").strip()
            return self.shell("systemctl is-active multi-user.target")

        until("systemd", has_booted)

    def shell(self, line):
        variables = ["env", "-i", "HOME=/root", "USER=root", "PATH=/usr/sbin:/usr/bin"]
        return run("nsenter", "--target", self.pid, "--all", *variables, "sh", "-c", f"exec 2>&1; {line}")


def follow(heading, commands_max):
    """Runs the first block of a section, and returns what it printed."""
    lines = PAGE.split(f"# {heading}\n")[1].split("```sh\n")[1].split("```")[0].splitlines()
    steps = [(city, line.split("#")[0].strip()) for line in lines for city in line.split("# ")[1].split(", ")]
    assert len(steps) <= commands_max, steps
    printed = ""
    for city, command in steps:
        command = command.replace("--acme", f"--acme https://{ROOT_SERVER}:14000/dir --ca-file /OUT/acme.crt")
        command = command.replace("TOKEN", "".join(re.findall(r"lsj1-\w+", printed)[-1:]))
        if re.search("cli (init|join)", command) and machines[city].local != ADDRESSES[city]:
            command += f" --public-address {ADDRESSES[city]}"
        output = machines[city].shell(command)
        printed += f"{city}$ {command}\n" + ("" if " apt " in command else output)
    print(printed)
    return printed


def records(printed):
    return re.findall(r"^(.* IN .*)$", printed.split("$ ")[-1], re.MULTILINE)


def await_rotation(*cities):
    for machine in map(machines.get, cities):
        until("the rotation", lambda it=machine: it.shell("cluster-cli dns show").count("in rotation") == len(cities))


def answers(resolver, count):
    return [resolver.look_up() for _ in range(count)]


def assert_routed(city, region, label):
    for resolver, found in zip(resolvers[city], pool.map(lambda it: answers(it, 50), resolvers[city]), strict=True):
        right = found[20:].count(ADDRESSES[region])
        print(f"{label}: {resolver.program} in {city} names {region} in {right} of 30 answers after its first 20")
        assert right >= 29, found


def assert_new_region_is_found(city, region, label):
    """A region is measured once resolvers query it, which they do when their old NS records have expired."""
    for resolver in resolvers[city]:
        resolver.expire_delegation()
    assert_routed(city, region, label)


@contextlib.contextmanager
def fault(drops):
    faults.append(drops)
    yield
    faults.remove(drops)


def set_up(internet):
    printed = follow("Set up three regions", 8)
    waiting = machines["tokyo"].shell("sudo cluster-cli status")
    assert "waiting for the parent zone" in waiting, waiting
    internet.publish(records(printed))
    took = until("the certificate", lambda: machines["tokyo"].shell("sudo cluster-cli status --check"))
    print(f"{waiting}healthy {took:.0f} s after the delegation")
    await_rotation(*REGIONS)
    for machine in map(machines.get, REGIONS):
        machine.shell("sudo cluster-cli doctor")
    machines["tokyo"].shell("sudo cluster-cli dns check")
    list(pool.map(lambda city: assert_routed(city, city, "without configuration"), REGIONS))
    password = re.search(r"only once: (\w+)", printed)[1]
    for client in dockers.values():
        client.docker("login", "-u", "admin", "--password-stdin", NAME, stdin=password)
        client.push()
        dockers["paris"].pull(client)
    return password


def resolvers_without_tcp():
    blocked = [Resolver("tokyo", f"198.19.{at}.1", program) for at, program in enumerate(["unbound", "named"])]

    def time_lookup(resolver):
        began = time.monotonic()
        assert resolver.look_up()
        return round(time.monotonic() - began, 1)

    with fault(lambda source, target, ports: source in blocked and ports):
        for resolver in blocked:
            slowest = sorted(time_lookup(resolver) for _ in range(30))[-3:]
            print(f"{resolver.program} without TCP: 30 lookups succeed, and the slowest take {slowest} s")


def cut_virginia_off():
    virginia, client = machines["virginia"], dockers["virginia"]
    with fault(lambda source, target, ports: virginia in (source, target) and 7000 in ports):
        until("its answer to change", lambda: "routed to paris" in virginia.shell("cluster-cli dns explain 10.0.0.1"))
        await_rotation("paris", "tokyo")
        list(pool.map(lambda city: assert_routed(city, "paris", "no peer port"), ["paris", "virginia"]))
        dockers["paris"].push()
        client.pull(dockers["paris"])
        others = [{virginia, other} for other in machines.values()]
        with fault(lambda source, target, ports: {source, target} in others):
            until("its isolation", lambda: virginia.shell("cluster-cli dns show").count("node unreachable") == 2)
            assert_routed("paris", "paris", "no traffic between nodes")
            with fault(lambda source, target, ports: (source.city == "virginia") != (target.city == "virginia")):
                print(f"a city that is cut off pulls after {until('a pull', lambda: client.pull(client)):.1f} s")
    await_rotation(*REGIONS)


def lose_tokyo():
    tokyo, resolver = machines["tokyo"], resolvers["tokyo"][0]

    def time_failover(label):
        moved = pool.submit(until, "another address", lambda: resolver.ask(NAME) == ADDRESSES["virginia"])
        pushed = until("a push", dockers["tokyo"].push)
        print(f"{label}: another address after {moved.result():.1f} s; Docker has pushed after {pushed:.1f} s")

    # The worst case: the resolver has just learned the address.
    assert resolver.look_up() == tokyo.address
    tokyo.shell("systemctl kill --signal KILL longshore; systemctl stop longshore")
    time_failover("killed")
    assert_routed("tokyo", "virginia", "killed")
    tokyo.shell("systemctl start longshore")
    await_rotation(*REGIONS)
    assert resolver.look_up() == tokyo.address
    with fault(lambda source, target, ports: tokyo in (source, target)):
        time_failover("powered off")
    await_rotation(*REGIONS)


def under_load(action):
    """No push or pull may fail during the action, or soon afterwards."""
    change = pool.submit(lambda: (action(), time.sleep(10)))

    def work(client):
        count = 0
        while not change.done():
            client.push()
            client.pull(client)
            count += 2
        return count

    print(f"{action.__name__}: none of {sum(pool.map(work, dockers.values()))} Docker operations failed")
    change.result()


def join_again(internet, overlooks_hint):
    """Takes the commands from what was printed: by the installation, or else by a `join` that fails."""
    paris, tokyo = machines["paris"], machines["tokyo"]

    def find(printed, words):
        [command] = re.findall(rf"sudo [^`\n]*{words}[^`\n]*", printed)
        return command.replace("TOKEN", "".join(re.findall(r"lsj1-\w+", printed)[-1:]))

    def paste(machine, command):
        output = machine.shell(command)
        print(f"{machine.city}$ {command}\n{output}")
        return output

    follow("Remove a region", 2)
    tokyo.shell("sudo apt purge --yes longshore && test ! -e /etc/longshore")
    installed = tokyo.shell("sudo apt install --yes ./OUT/*.deb")
    if overlooks_hint:
        join = find(paris.shell("sudo cluster-cli token create --join --region tokyo"), "cluster-cli join")
        reset = paste(tokyo, find(paste(tokyo, f"! {join}"), "reset"))
        paste(tokyo, find(reset, "systemctl start"))
    else:
        reset = paste(tokyo, find(installed, "reset"))
        join = find(paste(paris, find(reset, "cluster-cli")), "cluster-cli join")
    joined = paste(tokyo, join)
    internet.publish(records(joined))
    await_rotation(*REGIONS)
    until("a healthy cluster", lambda: tokyo.shell("sudo cluster-cli status --check"))


def check_release(internet, password):
    assert "trixie" in machines["paris"].shell("cat /etc/os-release")
    print("ok: after the eight commands on Debian 13, Docker pushes in each region, and pulls in paris")
    client, own_name = dockers["tokyo"], f"tokyo.{NAME}"
    client.docker("login", "-u", "admin", "--password-stdin", own_name, stdin=password)
    client.image = client.image.replace(NAME, own_name)
    for overlooks_hint in (False, True):
        join_again(internet, overlooks_hint)
        until("a push to tokyo", client.push)
        client.pull(client)
    assert_new_region_is_found("tokyo", "tokyo", "joined again")
    print("ok: a machine that has left is purged, installed and joined again with the printed commands")


def main():
    assert os.getpid() == 1, "start it with tests/dns/journey"
    os.chdir(tempfile.mkdtemp(prefix="longshore-journey-"))
    print(f"logs are in {os.getcwd()}")
    os.environ.update(NO_PROXY="*", no_proxy="*")
    run("mount", "-t", "tmpfs", "none", "/run")
    internet = Internet()
    (copy_release if IS_RELEASE else build_package)()
    for number, city in enumerate(ADDRESSES, 1):
        programs = enumerate(["unbound", "named"])
        resolvers[city] = [Resolver(city, f"198.18.{number}{at}.1", program) for at, program in programs]
        machines[city] = Machine(city)
        if city in REGIONS:
            dockers[city] = Docker(city, f"198.18.{number}2.1", resolvers[city][0], internet.directory / "root.crt")

    def add_sydney():
        internet.publish(records(follow("Add a region", 3)))
        await_rotation(*ADDRESSES)
        assert resolvers["paris"][0].ask(f"sydney.{NAME}") == ADDRESSES["sydney"]

    def remove_tokyo():
        assert f"NS tokyo.ns.{NAME}" in follow("Remove a region", 2)

    password = set_up(internet)
    if IS_RELEASE:
        check_release(internet, password)
        shutil.rmtree(os.getcwd(), ignore_errors=True)
        return
    resolvers_without_tcp()
    lose_tokyo()
    cut_virginia_off()
    under_load(add_sydney)
    under_load(remove_tokyo)
    assert_new_region_is_found("tokyo", "sydney", "after the removal")
    shutil.rmtree(os.getcwd(), ignore_errors=True)


if __name__ == "__main__":
    main()
