"""What applications send, large bodies, a short listen queue, and a million requests through releases, moves and restarts."""

import asyncio
import itertools
import subprocess
import sys
from collections import Counter
from contextlib import closing
from typing import Any

from bed import FOLDER, Connection, address_of, deploy, find_host, owner, publish, report, resolve_to
from chromium import Chromium
from hosts import HOSTS, SHARED, SHARED_ON_HOST, await_true, do_together, say, type_on
from owner import WAIT
from witness import TRUST

ECHOES = ("plain", "packed", "third", "fourth", "fifth")
REQUESTS = 1_000_000
HELD_REQUESTS = 2_000
LARGE_BYTES = 5 * 10**9
MAX_GROWTH_KIB = 20 * 1024
WEBSOCKET = """new Promise(resolve => {
  const socket = new WebSocket(`wss://${location.host}/socket`);
  socket.onopen = () => socket.send("hello");
  socket.onmessage = socket.onerror = event => resolve(event.data);
})"""


def describe_echo(name: str, release: int = 0) -> dict[str, Any]:
    return {
        "name": name,
        "labels": {"host": f"{name}.example"},
        "route": {"caddy": "encode gzip"} if name == "packed" else {},
        "spec": {
            "command": ["/usr/bin/python3", f"{SHARED_ON_HOST}/front/echo.py", name, SHARED_ON_HOST],
            "port": "auto",
            "environment": {"RELEASE": str(release)},
        },
        "health": {"http": {"path": "/"}, "min_uptime": "1s"},
        "update": {"healthy_for": "1s"},
    }


def measure_memory(host: int) -> int:
    """Returns the memory of Caddy and the front's own process, in KiB."""
    script = r"""caddy=$(ss -Hltnp 'sport = 443' | grep -oP 'pid=\K\d+' | sed -n 1p)
    for pid in $caddy $(ps -o ppid= $caddy); do awk '/^RssAnon/ {print $2}' /proc/$pid/status; done"""
    return sum(map(int, type_on(host, script).split()))


def check_large_bodies(host: int) -> None:
    curl = f"curl -fsS --noproxy '*' --cacert {SHARED}/root.pem --connect-to ::{address_of(host)}:"
    upload = f"head -c {LARGE_BYTES} /dev/zero | {curl} -T - https://plain.example/in | cut -d ' ' -f 4"
    download = f"{curl} 'https://plain.example/bytes?size={LARGE_BYTES}' | wc -c"
    for name, script in (("upload", upload), ("download", download)):
        before = highest = measure_memory(host)
        with subprocess.Popen(script, shell=True, stdout=subprocess.PIPE, text=True) as transfer:
            while transfer.poll() is None:
                highest = max(highest, measure_memory(host))
            size = transfer.communicate()[0].strip()
        say(f"the {name} of {size} bytes has added {(highest - before) / 1024:.1f} MiB to the front's {before / 1024:.1f} MiB")
        if size != str(LARGE_BYTES) or highest - before > MAX_GROWTH_KIB:
            report(f"the {name} was incomplete, or took too much memory")


def check_websocket(host: int) -> None:
    with closing(Chromium(resolve_to("packed.example", [host]))) as browser:
        browser.begin_anew()
        browser.visit("https://packed.example/", 30)
        echo = browser.call("Runtime.evaluate", expression=WEBSOCKET, awaitPromise=True)["result"].get("value")
    say(f"Chromium's WebSocket has echoed {echo!r}")
    if echo != "hello":
        report("Chromium's WebSocket does not work")


def check_short_queue() -> None:
    """Python's http.server has a listen queue of 5. It starts once all requests have been sent."""
    waiting, go = FOLDER / "tiny-waits", FOLDER / "tiny-goes"
    script = 'touch "$0/tiny-waits"; until [ -e "$0/tiny-goes" ]; do sleep 0.1; done; exec python3 -m http.server $PORT'
    go.touch()
    publish({**describe_echo("tiny"), "spec": {"command": ["sh", "-c", script, f"{SHARED_ON_HOST}/front"], "port": "auto"}})
    go.unlink()
    waiting.unlink()
    owner.quorate("restart tiny")
    await_true("the new instance waits", waiting.exists, 60)

    async def visit_all() -> Counter[bytes]:
        links = []
        for host in itertools.islice(itertools.cycle(HOSTS), HELD_REQUESTS):
            links.append(await asyncio.open_connection(address_of(host), 443, ssl=TRUST, server_hostname="tiny.example"))
            links[-1][1].write(b"GET / HTTP/1.1\r\nHost: tiny.example\r\n\r\n")
        go.touch()
        return Counter([(await reader.readline())[9:12] for reader, _ in links])

    statuses = asyncio.run(visit_all())
    say(f"{HELD_REQUESTS} held requests for a listen queue of 5 got {dict(statuses)}")
    if set(statuses) != {b"200"}:
        report("held requests have failed")


def check_bursts() -> None:
    do_together(publish, [describe_echo(name) for name in ECHOES])
    fronts = ",".join(f"{address_of(host)}:443" for host in HOSTS)
    command = [sys.executable, str(FOLDER / "bursts.py"), str(SHARED), str(REQUESTS), fronts, ",".join(ECHOES)]
    sent = SHARED / "sent"
    with subprocess.Popen(command) as bursts:
        try:
            await_true("the first burst is answered", sent.exists, 60)
            for release, name in enumerate(ECHOES, 1):
                # Most requests wait during a disturbance, so a million would take long without the times between them.
                due = REQUESTS * (release - 1) // len(ECHOES)
                await_true(f"{due} requests are sent", lambda due=due: int(sent.read_text()) >= due, 900)
                deploy(describe_echo(name, release))
                owner.quorate(f"migrate {name} {WAIT}")
                with closing(Connection(address_of(1), "plain")) as stream:
                    stream.request("GET", "/stream?type=text/event-stream&pause=1")
                    owner.quorate(f"restart front {WAIT}")
                say(f"after {release} releases, moves and restarts of the fronts, {sent.read_text()} requests have been sent")
        finally:
            (SHARED / "enough").touch()
    if bursts.returncode:
        report("the bursts have found a fault")


def check_traffic() -> None:
    do_together(publish, [describe_echo("plain"), describe_echo("packed")])
    host = find_host("plain") % len(HOSTS) + 1
    protocols = [sys.executable, str(FOLDER / "protocols.py"), str(SHARED), f"{address_of(host)}:443", "plain", "packed"]
    if subprocess.run(protocols).returncode:
        report("a protocol does not work through the front")
    check_websocket(host)
    check_large_bodies(host)
    check_short_queue()
