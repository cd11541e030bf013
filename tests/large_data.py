#!/usr/bin/env python3
"""Standby copies and a move of MariaDB under steady writes, on three nodes on loopback. Needs root.

    tests/large_data.py PROGRAM [MIB] [SECONDS]

With QUORATE_REST=0 the clients never rest, other programs saturate the processors, and the goal is the tutorial's
`max_loss`.

The temporary folder needs room for three times the database. Exits with 1 if a goal is missed.
"""

import json
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any

PROGRAM = os.path.abspath(sys.argv[1])
MIB = int(sys.argv[2]) if len(sys.argv) > 2 else 1024
SECONDS = int(sys.argv[3]) if len(sys.argv) > 3 else 30
ROWS = MIB * 256
CLIENTS = 4
FOLDER = tempfile.TemporaryDirectory(prefix="quorate-large-data-")
WORK = Path(FOLDER.name)
CLIENT = ["mariadb", "--no-defaults", "-S", f"{WORK}/socket", "-N", "--delimiter=//", "-e"]
SERVER = f"mariadbd --no-defaults --user=root --skip-networking --socket={WORK}/socket --pid-file={WORK}/pid"
SERVICE = f"""[ -d "$QUORATE_STATE_DIR/mysql" ] ||
  mariadb-install-db --no-defaults --user=root --datadir="$QUORATE_STATE_DIR" --skip-test-db
date +%s.%N >{WORK}/started
trap : TERM
{SERVER} --datadir="$QUORATE_STATE_DIR" &
wait; wait
date +%s.%N >{WORK}/stopped"""
# Each transaction moves one unit between two random rows, so the sum stays zero.
SCHEMA = f"""create database d// use d// create table a(id int primary key, b int, pad varbinary(3600))//
insert into a select seq, 0, repeat(unhex(md5(seq)), 225) from seq_0_to_{ROWS - 1}//
create procedure work(k int, rest double) begin declare x, y int; loop
set x = floor(rand() * {ROWS // CLIENTS}) * {CLIENTS} + k, y = floor(rand() * {ROWS // CLIENTS}) * {CLIENTS} + k;
start transaction; update a set b = b - 1 where id = x; update a set b = b + 1 where id = y; commit;
do sleep(rest); end loop; end"""
# The seconds between two transactions of one client.
REST = os.environ.get("QUORATE_REST", "0.04")
MAX_LOSS_SECONDS = 300
BUSY_PROGRAMS = 4 * len(os.sched_getaffinity(0))
# Linux divides the processors between sessions as it does between units and containers. A session with this nice value gets
# 4.8 times the share of another, and quorate.service gets five times. MariaDB and each busy program have ordinary sessions.
UNIT_NICE = -7
# The second copy follows the first at once, so the third is the first that has a whole interval to make up for.
COPIES = int(os.environ.get("QUORATE_COPIES", "3"))

# Closing this pipe ends the nodes, their guards and MariaDB.
HELD, HOLD_DESCRIPTOR = os.pipe()
HOLD = os.fdopen(HOLD_DESCRIPTOR, "wb")
nodes: list[subprocess.Popen[bytes]] = []
others: list[subprocess.Popen[bytes]] = []
missed: list[str] = []


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"{command}: {done.stdout}{done.stderr}")
    return done.stdout


def quorate(*arguments: str) -> str:
    return run(PROGRAM, "--data-dir", f"{WORK}/n1", *arguments)


def wait_for(what: str, check: Callable[[], object], limit: int = 300) -> None:
    deadline = time.monotonic() + limit
    error = None
    while time.monotonic() < deadline:
        try:
            if check():
                return
        except (OSError, IndexError) as failed:
            error = failed
        time.sleep(0.5)
    raise TimeoutError(f"{what}: {error}")


def report(text: str, is_met: bool = True) -> None:
    print("ok    " if is_met else "MISSED", text, f"(load {os.getloadavg()[0]:.0f})", flush=True)
    if not is_met:
        missed.append(text)


def find_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def start_node(name: str) -> None:
    config = {"node_id": name, "data_dir": f"{WORK}/{name}", "bootstrap": not nodes}
    ports = {"bind_addr": f"127.0.0.1:{find_port()}", "grpc_port": find_port(), "http_port": find_port()}
    (WORK / f"{name}.yaml").write_text(json.dumps(config | ports))
    token = ["--token", json.loads(quorate("join-token", "-o", "json"))["token"]] if nodes else []
    command = [PROGRAM, "node", "--hold", "0", "--config", f"{WORK}/{name}.yaml", *token]
    logging = {"QUORATE_LOG": "info,quorate_node::data=debug"}
    with (WORK / f"{name}.out").open("w") as log:
        node = subprocess.Popen(command, stdin=HELD, stdout=log, stderr=log, env=os.environ | logging, start_new_session=True)
    nodes.append(node)
    Path(f"/proc/{node.pid}/autogroup").write_text(str(UNIT_NICE))
    wait_for(f"{name} joins", lambda: [node["state"] for node in list_items("nodes")] == ["alive"] * len(nodes))


def list_items(command: str) -> Any:
    return json.loads(quorate(command, "-o", "json"))["items"]


def deploy(**state: object) -> None:
    service = {"name": "db", "state": {"dir": "data"} | state, "spec": {"command": ["sh", "-c", SERVICE]}}
    limits = {"placement": {"constraints": ["node != n1"]}, "stop": {"grace": "2m"}}
    (WORK / "db.yaml").write_text(json.dumps(service | limits))
    quorate("deploy", "-f", f"{WORK}/db.yaml")


def list_logged(node: str, field: str) -> list[int]:
    return [int(value) for value in re.findall(rf"\b{field}\W+(\d+)", (WORK / node / "quorate.log").read_text())]


def read_process(pid: object, file: str, field: str) -> int:
    return int(re.findall(rf"^{field}:\s+(\d+)", Path(f"/proc/{pid}/{file}").read_text(), re.MULTILINE)[0])


def count_commits() -> int:
    return int(run(*CLIENT, "show global status like 'Com_commit'").split()[1])


def count_written() -> int:
    return read_process((WORK / "pid").read_text().strip(), "io", "write_bytes")


def measure_commit_rate() -> float:
    before, began = count_commits(), time.monotonic()
    time.sleep(SECONDS)
    return (count_commits() - before) / (time.monotonic() - began)


def check_database(what: str) -> None:
    wait_for("MariaDB answers", lambda: run(*CLIENT, "select 1"))
    found = run(*CLIENT, "select sum(b), count(*) from d.a// check table d.a").split()
    report(f"{what} has the right sum and passes CHECK TABLE", found[:2] + found[-1:] == ["0", str(ROWS), "OK"])


def measure_copies() -> float:
    """Returns the median seconds of a copy."""
    alone = measure_commit_rate()
    began = time.monotonic()
    deploy(copies=1, every="5s")
    wait_for("the first copy shows its progress", lambda: " % " in quorate("state", "db/0") or list_logged("n3", "sent_bytes"))
    wait_for("the first copy", lambda: list_logged("n3", "sent_bytes"), 3600)
    report(f"the first copy took {time.monotonic() - began:.0f} s")
    # The next copies make up for the writes during the first.
    wait_for("the copies catch up", lambda: len(list_logged("n3", "sent_bytes")) >= 6, 3600)
    skipped, written = len(list_logged("n3", "sent_bytes")), count_written()
    beside = measure_commit_rate()
    sent, written = list_logged("n3", "sent_bytes")[skipped:], count_written() - written
    freezes, took = list_logged("n2", "freeze_ms"), list_logged("n3", "copy_ms")[skipped:]
    failures = re.findall("cannot update the standby copy.*", (WORK / "n3/quorate.log").read_text())
    report(f"{skipped + len(sent)} copies; failures: {failures}", not failures)
    report(f"freezes: median {median(freezes)} ms, longest {max(freezes)} ms", median(freezes) < 50)
    is_on_time = max(took) < 5000 and len(sent) >= SECONDS // 5 - 1
    report(f"{len(sent)} copies in {SECONDS} s: median {median(took)} ms, longest {max(took)} ms", is_on_time)
    report(f"{sum(sent) >> 20} MiB sent for {written >> 20} MiB written", sum(sent) <= 3 * written)
    report(f"{beside:.0f} commits a second, and {alone:.0f} without copies", beside >= 0.85 * alone)
    return median(took) / 1000


def measure_move() -> None:
    quorate("migrate", "db/0", "--to", "n3", "--wait")
    # The source must not become the next standby, whose copies would disturb the measurements.
    deploy()
    gap = float((WORK / "started").read_text()) - float((WORK / "stopped").read_text())
    last = list_logged("n3", "pass=2 bytes")[-1]
    report(f"a move adds {gap:.2f} s to MariaDB's own stop and start, for {last >> 20} MiB", gap <= 1)
    check_database("the moved database")
    wait_for("the source is compared", lambda: not list((WORK / "n2/unchecked-moves").iterdir()), 3600)
    report("the source of the move passed its comparison", not (WORK / "n2/missed-write").exists())


def measure_standby_mib() -> int:
    # du fails if a file vanishes meanwhile, but still prints the sum.
    done = subprocess.run(["du", "-sm", WORK / "n3"], capture_output=True, check=False)
    return int(done.stdout.split()[0])


def watch_copies() -> None:
    """Follows the age of the standby's copy until enough copies have come, or until it is too old."""
    began = time.time()
    commits = count_commits()
    taken_at = None
    oldest = 0.0
    most_mib = 0
    is_accepted = True
    while len(list_logged("n3", "copy_ms")) < COPIES and time.time() - (taken_at or began) <= MAX_LOSS_SECONDS:
        for standby in list_items("state")[0].get("standbys", []):
            if standby["taken_at"]:
                oldest = max(oldest, time.time() - taken_at if taken_at else 0)
                taken_at = standby["taken_at"] / 1000
                is_accepted &= standby["within_max_loss"]
        most_mib = max(most_mib, measure_standby_mib())
        time.sleep(1)
    oldest = max(oldest, time.time() - (taken_at or began))
    rate = (count_commits() - commits) / (time.time() - began)
    is_busy = all(process.poll() is None for process in others)
    report(f"{rate:.0f} commits a second beside {BUSY_PROGRAMS} busy programs", is_busy and rate > 0)
    for took, sent in zip(list_logged("n3", "copy_ms"), list_logged("n3", "sent_bytes"), strict=False):
        report(f"a copy took {took / 1000:.1f} s and sent {sent >> 20} MiB")
    failures = re.findall("cannot update the standby copy.*", (WORK / "n3/quorate.log").read_text())
    report(f"freezes in ms: {list_logged('n2', 'freeze_ms')}; failed attempts: {failures}")
    report(f"the standby used at most {most_mib} MiB, and uses {measure_standby_mib()} MiB now")
    is_met = is_accepted and oldest <= MAX_LOSS_SECONDS
    report(f"the copy was at most {oldest:.0f} s old, and max_loss is {MAX_LOSS_SECONDS} s", is_met)


def measure_saturated() -> None:
    busy = ["setpriv", "--pdeathsig", "KILL", "sh", "-c", "while :; do :; done"]
    others.extend(subprocess.Popen(busy, start_new_session=True) for _ in range(BUSY_PROGRAMS))
    deploy(copies=1, max_loss=f"{MAX_LOSS_SECONDS}s")
    watch_copies()
    if missed:
        return
    copy = next(copy["path"] for copy in list_items("state")[0]["copies"] if copy["kind"] == "standby")
    end_processes()
    # The first server may still be ending, and would then remove a socket of the same name.
    CLIENT[CLIENT.index("-S") + 1] = f"{WORK}/copy-socket"
    server = [*SERVER.split(), f"--socket={WORK}/copy-socket", f"--datadir={copy}"]
    others.append(subprocess.Popen(server, stderr=subprocess.DEVNULL))
    check_database("the standby's copy")


def measure() -> None:
    for name in "n1", "n2", "n3":
        start_node(name)
    quorate("cordon", "n3")
    deploy()
    wait_for("MariaDB answers", lambda: run(*CLIENT, "select 1"))
    quorate("uncordon", "n3")
    run(*CLIENT, SCHEMA)
    report(f"the table has {(WORK / 'n2/instances/db.0/data/d/a.ibd').stat().st_size >> 20} MiB")
    for client in range(CLIENTS):
        others.append(subprocess.Popen([*CLIENT, f"call d.work({client}, {REST})"], stderr=subprocess.DEVNULL))
    if float(REST) == 0:
        measure_saturated()
        return
    copy_seconds = measure_copies()
    measure_move()
    memory = max(read_process(node.pid, "status", "VmHWM") for node in nodes) >> 10
    report(f"the most memory of a node: {memory} MiB", memory < 200)
    old = next((WORK / "n2").rglob("ibdata1")).parent
    began = time.monotonic()
    run("rsync", "-aI", "--inplace", "--no-whole-file", f"{WORK}/n3/instances/db.0/data/", str(old))
    seconds = time.monotonic() - began
    report(f"rsync takes {seconds:.1f} s, a copy {copy_seconds:.1f} s", MIB < 10_240 or copy_seconds <= seconds / 10)


def end_processes() -> None:
    HOLD.close()
    for process in others:
        process.kill()
    for process in nodes + others:
        process.wait()


signal.signal(signal.SIGTERM, signal.default_int_handler)
try:
    measure()
finally:
    end_processes()
    FOLDER.cleanup()
sys.exit(bool(missed))
