"""Makes the mistakes of a cluster's first days, and follows the runbooks that repair them, under systemd."""

import contextlib
import json
import os
import re
import shutil
import tempfile
import time
from pathlib import Path

import journey
from cities import Internet, Resolver, hosts
from journey import (
    ADDRESSES,
    Machine,
    await_rotation,
    machines,
    pool,
    records,
    resolvers,
)
from world import NAME, REGIONS, run, until

DNS_PAGE, TROUBLESHOOTING = (Path(f"docs/operating/{page}.md").read_text() for page in ("dns", "troubleshooting"))
NEW_NAME, TYPO = "images.example.com", "imagse.example.com"


def attempt(city, line):
    """Returns the exit code and the output."""
    output, _, code = machines[city].shell(f"{line}; echo $?").rstrip().rpartition("\n")
    return int(code), output


def status(city="paris"):
    return json.loads(machines[city].shell("cluster-cli status --json"))


def await_codes(*expected):
    def has_them():
        found = status()
        found = found["problems"] + [it for it in found["warnings"] if it["code"].startswith("delegation")]
        assert {it["code"] for it in found} == set(expected), found
        return True

    took = until(f"the codes {expected}", has_them)
    assert attempt("paris", "cluster-cli status --check")[0] == (3 if expected else 0)
    return took


@contextlib.contextmanager
def closed(city, port):
    rule = f"iif eth0 meta l4proto {{ tcp, udp }} th dport {port} drop"
    table = f"table inet t {{\n chain c {{\n type filter hook input priority 0\n {rule}\n }}\n}}\n"
    machines[city].run("nft", "-f", "-", stdin=table)
    yield
    machines[city].run("nft", "flush", "ruleset")


def follow(page, heading, block=0):
    """Runs one block of a section, and returns what its last command printed."""
    lines = page.split(f"# {heading}\n")[1].split("```sh\n")[block + 1].split("```")[0].splitlines()
    printed = ""
    for line in lines:
        command, cities = line.rsplit("# ", 1)
        for city in cities.split(", "):
            printed = machines[city].shell(command.replace("TOKEN", "".join(re.findall(r"lsj1-\w+", printed)[:1])))
            print(f"{city}$ {command.strip()}\n{printed}")
    return printed


def join(city, options=""):
    token = machines["paris"].shell(f"cluster-cli token create --join --region {city} --quiet").strip()
    return attempt(city, f"cluster-cli join 192.0.2.1:7000 --region {city} --token {token} {options}")


def delegation():
    return machines["paris"].shell("cluster-cli dns delegation").splitlines()


def cached(resolver):
    return resolver.run("unbound-control", "-c", "conf", "dump_cache")


def certificate_names():
    return set(json.loads(machines["paris"].shell("cluster-cli cert show --json"))["names"])


def save_records_one_at_a_time(internet):
    acme = f"--acme https://{internet.address}:14000/dir --ca-file /OUT/acme.crt --agree-terms"
    init = f"cluster-cli init --region paris --name {NAME} {acme} --public-address {ADDRESSES['paris']}"
    server, glue = records(machines["paris"].shell(init))
    internet.write("pasted.zone", f"{internet.head}{server}\n{glue}\n")
    internet.run("named-checkzone", "-i", "none", "example.com", "pasted.zone")
    await_codes("certificate_invalid", "delegation_broken")
    assert attempt("paris", "cluster-cli doctor")[0] == 1
    for saved in [glue], [server]:
        internet.publish(saved)
        time.sleep(15)
    assert NAME not in cached(resolvers["paris"][0])
    with closed("paris", 53):
        internet.publish([server, glue])
        until("the closed port", lambda: "name_server_unreachable" in str(status()["problems"]))
        output = attempt("paris", "cluster-cli doctor")[1]
        assert "port 53" in output and "resolv.conf" not in output, output
    assert "issuance failed" not in machines["paris"].shell("journalctl -u longshore")
    print(f"ok: healthy {await_codes():.0f} s after port 53 was opened, without a failed order")


def join_with_mistakes(internet):
    with closed("virginia", 443):
        code, output = join("virginia")
        assert code == 0 and "serves pulls" not in output and "open TCP port 443" in output, output
        await_codes("registry_unreachable", "delegation_broken")
        assert "registry_port" in attempt("paris", "cluster-cli doctor")[1].splitlines()[-2]
    joining = pool.submit(join, "tokyo")
    while not joining.done():
        assert "node_unreachable" not in str(status()["problems"])
    code, output = joining.result()
    assert code == 0 and "serves pulls" in output, output
    await_codes("delegation_broken")
    print(attempt("tokyo", "cluster-cli status")[1])
    code, output = attempt("paris", "cluster-cli leave paris --yes")
    assert code == 4 and "would stop resolving" in output, output
    internet.publish(delegation())
    await_codes()
    with closed("tokyo", 53):
        await_codes("name_server_unreachable")
        output = attempt("paris", "cluster-cli doctor")[1]
        assert "open port 53" in output and "resolv.conf" not in output, output
    await_codes()
    machines["paris"].shell("cluster-cli doctor && cluster-cli dns check")
    print("ok: closed ports and forgotten records fail the checks")


def use_other_records(internet):
    internet.publish([f"{NAME}. 5 IN A {address}" for address in REGIONS.values()])
    until("the check", lambda: "another DNS service" in str(status()["name_checks"]))
    await_codes()
    internet.publish(["*.example.com. 5 IN A 192.0.2.80"])
    await_codes("delegation_broken")
    internet.publish(delegation())
    await_codes()
    print("ok: the user's own records are harmless, and a wildcard is no delegation")


def join_with_a_private_address(internet):
    code, output = join("sydney")
    assert code == 2 and "--public-address" in output, output
    assert join("sydney", f"--public-address {machines['sydney'].local}")[0] in (0, 3)
    code, output = join("sydney", f"--public-address {ADDRESSES['sydney']}")
    assert code == 0 and f"sydney.ns.{NAME}. 3600 IN A {ADDRESSES['sydney']}" in output, output
    internet.publish(records(output))
    await_codes()
    assert "sudo" in attempt("paris", "setpriv --reuid nobody env HOME=/nonexistent cluster-cli status")[1]
    machines["paris"].shell("cluster-cli leave sydney --yes")
    await_codes("delegation_broken")
    internet.publish(delegation())
    await_codes()
    print("ok: a private address is refused, and a repeated join changes it")


def replace_virginia():
    assert "virginia is ready" in follow(TROUBLESHOOTING, "Replace a node")
    await_codes()
    assert machines["virginia"].shell("find /var/lib/longshore ! -user longshore") == ""
    print("ok: a node is replaced under systemd")


def move_tokyo(internet):
    tokyo, new = machines["tokyo"], "192.0.2.9"
    tokyo.run("ip", "-batch", "-", stdin=f"address add {new} dev eth0\naddress del {tokyo.local}/32 dev eth0\n")
    hosts[new] = hosts.pop(tokyo.address)
    tokyo.address = tokyo.local = new
    printed = follow(DNS_PAGE, "Change a machine's address")
    await_codes("delegation_broken")
    internet.publish(records(printed))
    await_codes()
    await_rotation(*REGIONS)
    until("the new address", lambda: resolvers["paris"][0].ask(f"tokyo.{NAME}") == new)
    print("ok: a machine changes its address")


def rename(internet):
    resolver, old = resolvers["virginia"][0], delegation()
    for command in f"dns set {TYPO}", "dns stop":
        code, output = attempt("paris", f"echo no | script -qec 'cluster-cli {command}' /dev/null")
        assert code == 1 and "nothing was changed" in output, output
    machines["paris"].shell(f"cluster-cli dns set {TYPO} --yes")
    await_codes("certificate_invalid", "delegation_broken")
    assert attempt("paris", f"cluster-cli dns remove-name {NAME}")[0] == 4
    machines["paris"].shell("cluster-cli cert renew")
    assert resolver.look_up() and certificate_names() == {NAME, f"*.{NAME}"}
    machines["paris"].shell(f"cluster-cli dns set {NAME} --yes && cluster-cli dns remove-name {TYPO} --force")
    await_codes()

    new = follow(DNS_PAGE, "Change the name").splitlines()
    await_codes("certificate_invalid", "delegation_broken")
    internet.publish(old + new)
    print(f"ok: the new name is healthy {await_codes():.0f} s after its delegation")
    assert certificate_names() == {NAME, f"*.{NAME}", NEW_NAME, f"*.{NEW_NAME}"}
    for city in REGIONS:
        follow(DNS_PAGE.replace("# each machine", f"# {city}"), "Change the name", 1)
        await_codes()
    assert resolver.look_up()
    follow(DNS_PAGE, "Change the name", 2)
    internet.publish(new)
    for region in status()["regions"]:
        address = resolver.ask(region["registry_url"].removeprefix("https://"))
        host = f"{region['name']}.{NEW_NAME}"
        options = ["--fail", "--cacert", "root.crt", "--resolve", f"{host}:443:{address}"]
        internet.run("curl", *options, f"https://{host}/healthz")
    await_codes()
    print("ok: the registry changes its name")


def main():
    assert os.getpid() == 1, "start it with tests/dns/journey --first-days"
    os.chdir(tempfile.mkdtemp(prefix="longshore-first-days-"))
    print(f"logs are in {os.getcwd()}")
    os.environ.update(NO_PROXY="*", no_proxy="*")
    run("mount", "-t", "tmpfs", "none", "/run")
    internet = Internet()
    # Resolvers remember a missing name for 15 minutes.
    internet.head = internet.head.replace("604800 30", "604800 900")
    internet.publish([])
    journey.build_package()
    for number, city in enumerate(ADDRESSES, 1):
        resolvers[city] = [Resolver(city, f"198.18.{number}0.1", "unbound")]
        machines[city] = Machine(city)
        machines[city].shell("dpkg -i /OUT/*.deb")
    save_records_one_at_a_time(internet)
    join_with_mistakes(internet)
    use_other_records(internet)
    replace_virginia()
    join_with_a_private_address(internet)
    move_tokyo(internet)
    rename(internet)
    shutil.rmtree(os.getcwd(), ignore_errors=True)


main()
