"""A Compose project that has to stop first takes releases and moves, while visitors read and write through every host."""

import itertools
import json
import random
import socket
import threading
import time
import zlib
from collections import Counter
from typing import Any

from bed import Connection, address_of, deploy, describe_app, fetch, find_host, owner, publish, report
from hosts import HOSTS, Failure, do_together, note, say, type_on
from owner import WAIT

RELEASES = 20
MOVES = 5
# The site's router delays each packet in Python, so the large bodies are rare.
SIZES = [5_000_000, *[0, 100, 4_000, 70_000] * 4, 1_100_000, *[0, 100, 4_000, 70_000] * 4]
BYTES = random.randbytes(max(SIZES))


class Load:
    """A reader and a writer at each host. Some requests use a kept connection, and some a new one."""

    def __init__(self) -> None:
        self.waits: list[float] = []
        self.failures: list[str] = []
        self.acknowledged: dict[str, int] = {}
        self.ending = threading.Event()
        visitors = itertools.product(HOSTS, (False, True))
        self.threads = [threading.Thread(target=self.visit, args=visitor, daemon=True) for visitor in visitors]
        for thread in self.threads:
            thread.start()

    def post(self, connection: Connection, path: str, size: int) -> None:
        body = BYTES[:size]
        if connection.ask(path, body).decode() != json.dumps({"size": size, "checksum": zlib.crc32(body)}):
            raise Failure(f"POST {path} has arrived with another body")
        self.acknowledged[path] = size

    def visit(self, host: int, writes: bool) -> None:
        connection = Connection(address_of(host), "ledger")
        for number in itertools.count(host * len(SIZES) // len(HOSTS)):
            if self.ending.wait(random.uniform(0, 0.2)):
                break
            began = time.monotonic()
            try:
                if writes:
                    size = SIZES[number % len(SIZES)]
                    self.post(connection, f"/{host}-{number}-{size}", size)
                elif b"release" not in connection.ask("/"):
                    raise Failure(f"host {host} has answered with another page")
            except Failure as failure:
                note(str(failure))
                self.failures.append(f"{failure} after {time.monotonic() - began:.1f} s")
            self.waits.append(time.monotonic() - began)
            if number % 5 == 0:
                connection.close()
        connection.close()

    def judge(self, step: str) -> None:
        waits, self.waits = self.waits, []
        failures, self.failures = self.failures, []
        say(f"{step}: {len(waits)} requests, {len(failures)} failed, the longest took {max(waits, default=0):.1f} s")
        if failures:
            report(f"{step}: {'; '.join(failures[:3])}")

    def end(self) -> None:
        self.ending.set()
        for thread in self.threads:
            thread.join()
        self.judge("afterwards")

    def judge_arrivals(self) -> None:
        arrivals = Counter(json.loads(fetch(address_of(1), "ledger", "/arrivals")))
        largest = Counter(self.acknowledged.values())[max(SIZES)]
        say(f"{len(self.acknowledged)} POSTs were acknowledged, {largest} of them with 5 MB; {arrivals.total()} arrived")
        if repeated := [path for path, count in arrivals.items() if count > 1]:
            report(f"{len(repeated)} POSTs have arrived twice, such as {repeated[0]}")
        if lost := self.acknowledged.keys() - arrivals.keys():
            report(f"{len(lost)} acknowledged POSTs are not in the database, such as {min(lost)}")
        if not largest:
            report("no POST of 5 MB was acknowledged")


def open_websocket(host: int) -> socket.socket:
    connection = Connection(address_of(host), "chat")
    connection.request("GET", "/", headers={"Connection": "Upgrade", "Upgrade": "websocket"})
    if b" 101 " not in (head := connection.sock.recv(4096)):
        raise Failure(f"host {host} opens no WebSocket: {head!r}")
    return connection.sock


def echoes(stream: socket.socket) -> bool:
    try:
        stream.sendall(b"still here\n")
        return stream.recv(4096) == b"still here\n"
    except OSError:
        return False


def load_image() -> None:
    type_on(1, "tar -rf python.tar -C front app.py; docker import python.tar ledger:1; docker save ledger:1 >ledger.tar")
    do_together(lambda host: type_on(host, "docker load -i ledger.tar"), HOSTS[1:])


def describe_ledger(release: int) -> dict[str, Any]:
    web = {
        "image": "ledger:1",
        "restart": "always",
        "command": "env HOST=0.0.0.0 PORT=8000 QUORATE_STATE_DIR=/data python3 /app.py",
        "environment": {"RELEASE": str(release)},
        "volumes": ["rows:/data"],
        "expose": [8000],
        "x-quorate": {"host": "ledger.example"},
    }
    return {"name": "ledger", "services": {"web": web}, "volumes": {"rows": {}}, "x-quorate": {"copies": 1}}


def check_held() -> None:
    load_image()
    do_together(publish, [describe_ledger(0), describe_app("chat")])
    streams = {host: open_websocket(host) for host in HOSTS}
    load = Load()

    def judge(step: str, release: int) -> None:
        if (served := json.loads(fetch(address_of(1), "ledger"))["release"]) != str(release):
            report(f"{step}: release {served} answers")
        load.judge(step)
        for host in HOSTS:
            if not echoes(streams[host]):
                report(f"{step} has closed the other service's WebSocket on host {host}")
                streams[host] = open_websocket(host)

    try:
        for release in range(1, RELEASES + 1):
            deploy(describe_ledger(release))
            judge(f"release {release}", release)
            if release % (RELEASES // MOVES) == 0:
                source = find_host("ledger-web")
                owner.quorate(f"migrate ledger {WAIT}")
                if (target := find_host("ledger-web")) == source:
                    report(f"the application has stayed on host {source}")
                judge(f"the move from host {source} to {target}", release)
    finally:
        load.end()
        for stream in streams.values():
            stream.close()
    load.judge_arrivals()
