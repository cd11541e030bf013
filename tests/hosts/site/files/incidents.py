#!/usr/bin/python3
"""Causes incidents on the site, and judges what `quorate incidents` says of each: incidents.py [NAME..]

Each must give one entry with its true cause, and the downtime that the client measured. All are run, whatever the
earlier ones gave. Their entries are saved as incident-NAME.json beside this script.
"""

import json
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).resolve().parent
# What the client asks for, and the services that must work for it.
NEEDS = {
    "web": ["web"],
    "notes": ["notes-web"],
    "blog": ["blog-wordpress", "blog-db"],
    "front": ["front", "web"],
    "commits": ["db"],
}
# The client asks these at their own ports, so it does not see the requests that fail at the front.
ROUTED = ["web", "blog"]
SHORTEST_OUTAGE_MS = 1_500
EXIT_TOLERANCE = 3
PROBE_INTERVAL = 5
# Longer than the time within which one problem counts as the continuation of another, plus the delay of a probe.
CALM_SECONDS = 15
# The test hosts have no memory controller, so the leak runs into a limit on its address space.
SERVER = """grep -qx ok web.conf || { echo 'web.conf: syntax error'; exit 3; }
busybox httpd -f -p 8080 &
trap 'kill $!' EXIT
trap 'exit 3' HUP
while sleep 0.2; do
  if [ -e /run/host/shared/leak ]; then sleep 4; (ulimit -v 50000 && exec tail /dev/zero); exit 1; fi
done"""


def run(script: str, *words: object, text: str = "") -> str:
    command = [str(FOLDER / script), *map(str, words)]
    done = subprocess.run(command, input=text, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {done.stdout}{done.stderr}")
    return done.stdout.strip()


site = partial(run, "site.sh")
quorate = partial(site, "on", 1, "quorate")


def ask(table: str) -> Any:
    return json.loads(quorate("-o", "json", table))


def now() -> int:
    return time.time_ns() // 1_000_000


def wait_until(what: str, holds: Callable[[], object], seconds: int = 180) -> None:
    end = time.monotonic() + seconds
    said = ""
    while time.monotonic() < end:
        try:
            if holds():
                return
        except RuntimeError as error:
            said = str(error)[:500]
        time.sleep(1)
    raise RuntimeError(f"waited in vain until {what} {said}")


def list_successes(service: str, since: int) -> list[tuple[int, int]]:
    """Lists when requests were being served. A slow page is no outage, but a commit that waits is one."""
    start = "ended" if service == "commits" else "sent"
    lines = (FOLDER / "answers.jsonl").read_text().split("\n")[:-1]
    answers = (json.loads(line) for line in lines if f'"service": "{service}"' in line and '"error": null' in line)
    return [(answer[start], answer["ended"]) for answer in answers if answer["ended"] >= since]


def await_answers(*services: str) -> None:
    since = now() + 1_000
    for service in services:
        wait_until(f"{service} answers", partial(list_successes, service, since))


def find_host(service: str) -> str:
    return next(row["node"][-1] for row in ask("instances")["items"] if row["service"] == service)


def deploy_single_web(*flags: str, server: str = SERVER) -> None:
    service = {
        "name": "web",
        "replicas": 1,
        "labels": {"host": "www.example"},
        "spec": {"command": ["sh", "-c", server], "user": "www-data", "port": 8080},
        "health": {"http": {"path": "/"}},
        "restart": {"backoff": "4s..4s", "move_after": "never"},
        "update": {"healthy_for": "2s", "deadline": "20s", "on_failure": "roll_back"},
        "configs": [{"name": "index.html", "text": "web"}, {"name": "web.conf", "on_change": "signal"}],
    }
    quorate("deploy", "-f", "-", *flags, text=json.dumps(service))


def configure(text: str) -> None:
    quorate("config", "put", "web.conf", "-f", "-", text=text)


@contextmanager
def mended_by(mend: Callable[..., object], *arguments: object) -> Iterator[None]:
    try:
        yield
    finally:
        mend(*arguments)


# Each of these causes and ends an incident, and returns a pattern for its cause.
def memory_leak() -> str:
    (FOLDER / "leak").touch()
    with mended_by((FOLDER / "leak").unlink):
        time.sleep(24)
    return "web.*memory"


def bad_configuration() -> str:
    with mended_by(configure, "ok"):
        configure("typo")
        time.sleep(12)
    return r"changed web\.conf"


def failed_rollout() -> str:
    deploy_single_web(server="exec /opt/web-2/server")
    wait_until("it is rolled back", lambda: "rolled back" in quorate("why", "web"))
    return "web.*rolled back"


def full_disk() -> str:
    fill = 'findmnt -no SOURCE "$0" | grep -q ^/dev/loop && fallocate -l $(($(df -B1 --output=avail "$0" | tail -1) - 20000000))'
    with mended_by(site, "on", 3, "rm", "-f", "/var/lib/quorate/filler"):
        site("on", 3, "sh", "-c", f'{fill} "$0/filler"', "/var/lib/quorate")
        time.sleep(20)
    return "app-03.*full|full.*app-03"


def breakage(name: str, seconds: int) -> str:
    with mended_by(run, "breakages.sh", "mend"):
        named = json.loads(run("breakages.sh", "cause", name))["named"]
        time.sleep(seconds)
    return re.escape(named)


def primary_crash() -> str:
    host = site("holder", "10.61.2.50")
    site("on", host, "kill", "-KILL", site("on", host, "pgrep", "--oldest", "--full", "^[^ ]*bin/postgres"))
    await_answers("commits")
    return "db/.*code 137"


def split() -> str:
    host = find_host("notes-web")
    with mended_by(site, "heal"):
        site("cut", "private", host)
        time.sleep(15)
    return f"app-0{host} was cut off|network split"


def dead_host() -> str:
    host = find_host("blog-db")
    with mended_by(site, "power", "on", host):
        site("power", "off", host)
        await_answers("blog", "commits")
    return f"app-0{host} was lost"


# A node that is lost twice within 30 s has one incident, so the split and the death are not neighbours.
INCIDENTS: dict[str, Callable[[], str]] = {
    "bad_configuration": bad_configuration,
    "table_locked": partial(breakage, "table_locked", 22),
    "failed_rollout": failed_rollout,
    "password_expired": partial(breakage, "password_expired", 10),
    "memory_leak": memory_leak,
    "host_firewall": partial(breakage, "host_firewall", 22),
    "primary_crash": primary_crash,
    "split": split,
    "full_disk": full_disk,
    "dead_host": dead_host,
}


def settle() -> None:
    wait_until("the site is whole", lambda: site("on", 1, "/run/host/shared/check-whole.sh") == "")
    await_answers(*NEEDS)
    wait_until("all incidents are over", lambda: not any(item["ongoing"] for item in ask("incidents")["items"]), 90)
    last_end = max((item["until"] for item in ask("incidents")["items"]), default=0)
    time.sleep(max(0, CALM_SECONDS - (now() - last_end) / 1_000))


def sum_recorded(entries: list[Any], asked: str) -> float:
    services = NEEDS[asked]
    states = ["down"] if asked in ROUTED else ["down", "unanswered"]
    rows = [row for entry in entries for row in entry["affected"] if row["subject"] in [{"service": it} for it in services]]
    total = covered = 0
    for start, end in sorted((span["from"], span["until"]) for row in rows for state in states for span in row[state]):
        total += max(0, end - max(start, covered))
        covered = max(covered, end)
    return total / 1_000


def sum_measured(service: str, since: int) -> float:
    end = now()
    served = [(since, since), *list_successes(service, since), (end, end)]
    pauses = (later - earlier for (_, earlier), (later, _) in pairwise(served))
    return sum(pause for pause in pauses if pause > SHORTEST_OUTAGE_MS) / 1_000


def judge(name: str) -> bool:
    site("note", "incident", name)
    began = now()
    faults, figures, entries = [], [], []
    pattern = ""
    try:
        try:
            pattern = INCIDENTS[name]()
            settle()
        finally:
            entries = [item for item in ask("incidents")["items"] if item["until"] >= began]
    except RuntimeError as error:
        faults.append(str(error))
    (FOLDER / f"incident-{name}.json").write_text(json.dumps(entries, indent=1))
    if len(entries) != 1:
        faults.append(f"it has {len(entries)} entries")
    if any(entry["from"] < began - CALM_SECONDS * 1_000 for entry in entries):
        faults.append("an earlier entry goes on")
    if not any(re.search(pattern, entry["cause"]) for entry in entries):
        faults.append(f"no cause matches {pattern!r}")
    if re.search(r"\.(stack|address)\b", json.dumps([row["subject"] for entry in entries for row in entry["affected"]])):
        faults.append("a service that Quorate has added is among the affected")
    for asked in NEEDS:
        recorded, measured = sum_recorded(entries, asked), sum_measured(asked, began)
        if recorded or measured:
            figures.append(f"{asked} {recorded:.1f} / {measured:.1f}")
        if abs(recorded - measured) > (PROBE_INTERVAL if name == "host_firewall" else EXIT_TOLERANCE):
            faults.append(f"the downtime of {asked} is off by {recorded - measured:+.1f} s")
    row = f"| {name} | {', '.join(figures)} | {' + '.join(entry['cause'] for entry in entries)} |"
    print(row, *(f"  WRONG {fault}" for fault in faults), sep="\n", flush=True)
    return not faults


def main(names: list[str]) -> int:
    if not set(names) <= set(INCIDENTS):
        sys.exit(f"the incidents are: {' '.join(INCIDENTS)}")
    configure("ok")
    deploy_single_web("--wait")
    settle()
    print("| incident | seconds of downtime: recorded / measured | cause |", flush=True)
    right = sum(judge(name) for name in names)
    print(f"{right} of {len(names)} are right", flush=True)
    quorate("deploy", "-f", "/run/host/shared/web.yaml", "--wait")
    run("breakages.sh", "mend")
    return int(right < len(names))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:] or list(INCIDENTS)))
