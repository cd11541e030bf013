"""Measures what hosts with PostgreSQL, the front, a stack and a process use while nothing happens."""

import time

from bed import deploy, describe_app, owner, publish, report
from hosts import HOSTS, say, type_on
from owner import WAIT

MAX_PERCENT = 4.3
SETTLING_SECONDS = 20
MEASURED_SECONDS = 60
STACK = {
    "name": "shop",
    "services": {"web": {"image": "busybox", "command": "httpd -f", "expose": [80], "volumes": ["pages:/pages"]}},
    "volumes": {"pages": None},
    "x-quorate": {"copies": 1, "max_loss": "5m"},
}


def read_used_seconds(group: str) -> float:
    """Returns the mean of the hosts."""
    lines = [type_on(host, f"grep usage_usec /sys/fs/cgroup/{group}/cpu.stat") for host in HOSTS]
    return sum(int(line.split()[1]) for line in lines) / 1e6 / len(HOSTS)


def check_idle() -> None:
    owner.quorate("config put db-password --secret -f - <<<site")
    owner.quorate(f"recipe postgres | quorate deploy -f - {WAIT}")
    deploy(STACK)
    publish(describe_app("idle"))
    time.sleep(SETTLING_SECONDS)
    began = time.monotonic()
    before = {group: read_used_seconds(group) for group in (".", "system.slice/quorate.service")}
    time.sleep(MEASURED_SECONDS)
    passed = time.monotonic() - began
    host, node = (100 * (read_used_seconds(group) - used) / passed for group, used in before.items())
    say(f"an idle host uses {host:.1f} % of a core, and its node {node:.1f} %")
    if host > MAX_PERCENT:
        report(f"an idle host uses more than {MAX_PERCENT} % of a core")
