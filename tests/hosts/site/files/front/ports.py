"""Host 1 alone, with only a public address and no firewall, opens only the ports that are meant to be public."""

import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

from bed import DEPLOY_FRONT, deploy, describe_app, fetch, owner, report
from hosts import await_true, do_together, say, site, type_on
from owner import PSQL, WAIT, add_records, make_image

# The site's usual addresses are all from a private range. These two exist only in its namespaces.
SERVER = "198.51.100.1"
VISITOR = "203.0.113.4"
NODE_PORTS = {7000, 7001, 7002}
PUBLISHED = 8081
# The site's hosts run no SSH server.
PUBLIC_PORTS = {80, 443, PUBLISHED}
CONTAINER = {"image": "pages:0", "init": True, "restart": "always", "command": "sh -c 'echo inside >index.html; exec httpd -f'"}
PROJECT = {
    "name": "pages",
    "services": {
        "exposed": {**CONTAINER, "expose": [80], "x-quorate": {"host": "exposed.example"}},
        "eighty": {**CONTAINER, "ports": ["80:80"], "x-quorate": {"host": "eighty.example"}},
        "local": {**CONTAINER, "ports": ["127.0.0.1:8000:80"], "x-quorate": {"host": "local.example"}},
        "inner": {**CONTAINER, "expose": [80]},
        "published": {**CONTAINER, "ports": [f"{PUBLISHED}:80"]},
    },
}
SITES = ("exposed", "eighty", "local", "process")


def make_public() -> None:
    site("router", "nft", "flush chain ip provider firewall")
    site("router", "ip", "route", "add", SERVER, "dev", "public1")
    site("router", "ip", "route", "add", VISITOR, "dev", "public4")
    type_on(1, f"ip address flush dev eth1; ip address flush dev eth0; ip address add {SERVER}/32 dev eth0")
    type_on(1, "ip route replace default via 10.61.1.254 dev eth0 onlink")
    lines = f"address add {VISITOR}/32 dev eth0\nroute add {SERVER} via 10.61.1.254 dev eth0 onlink src {VISITOR}\n"
    subprocess.run(["ip", "-batch", "-"], input=lines, text=True, check=True)


def scan() -> set[int]:
    """Tries every TCP port of the server."""

    def is_open(port: int) -> bool:
        with socket.socket() as probe:
            probe.settimeout(1.5)
            return probe.connect_ex((SERVER, port)) == 0

    lanes = 256
    with ThreadPoolExecutor(lanes) as pool:
        found = pool.map(lambda first: list(filter(is_open, range(first, 65536, lanes))), range(1, lanes + 1))
        return {port for ports in found for port in ports}


def judge_scan(when: str, required: set[int]) -> None:
    found = scan()
    say(f"open {when}: {sorted(found)}")
    if extra := found - PUBLIC_PORTS - NODE_PORTS:
        report(f"{when}, the ports {sorted(extra)} answer too")
        print(type_on(1, "ss -ltnp; docker ps; nft list ruleset"), flush=True)
    if missing := required - found:
        report(f"{when}, the ports {sorted(missing)} do not answer")


def check_ports() -> None:
    make_public()
    for name in SITES:
        add_records(f"{name}.example", [SERVER])
    type_on(1, "./prepare-host.sh")
    type_on(1, owner.write_start("init"))
    make_image(1, "pages", 0)
    owner.quorate("config put db-password --secret -f - <<<site")
    owner.quorate(DEPLOY_FRONT)
    owner.quorate(f"recipe postgres --replicas 1 | quorate deploy -f - {WAIT}")
    do_together(deploy, [PROJECT, describe_app("process")])
    judge_scan("while the node runs", PUBLIC_PORTS)

    # A closed port proves something only if its service works.
    await_true("the front serves all sites", lambda: all(fetch(SERVER, name) for name in SITES), 60)
    type_on(1, f"{PSQL} -c 'select 1'")
    type_on(1, "curl -fsS -m 5 http://pages-inner.quorate.internal/")
    say("the front, the database and the private ports answer their own clients")
    type_on(1, "systemctl stop quorate")
    judge_scan("while the node is stopped", set())
