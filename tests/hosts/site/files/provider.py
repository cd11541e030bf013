#!/usr/bin/python3
"""The provider's part of the router: an API that routes floating addresses, and the delay between the hosts.

The delay is made here because many kernels on which the tests run lack netem.
"""

import collections
import contextlib
import fcntl
import http.server
import os
import re
import select
import socketserver
import struct
import subprocess
import threading
import time
from pathlib import Path

TUNSETIFF = 0x400454CA
TUN_WITHOUT_HEADER = 0x1001
holders: dict[str, str] = {}
one_way_seconds = 0.0


class Api(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        global one_way_seconds
        _, verb, value = self.path.split("/")
        caller = self.client_address[0].split(".")[-1]
        is_done = True
        if verb == "delay":
            one_way_seconds = float(value) / 2000
        elif verb == "attach" and re.fullmatch(r"10\.61\.[12]\.[5-9]\d", value):
            network = "public" if value.startswith("10.61.1.") else "private"
            subprocess.run(["ip", "route", "replace", value, "dev", network + caller], check=True)
            holders[value] = caller
        elif verb == "routed":
            is_done = value in holders
        elif verb != "probe":
            is_done = verb == "check" and holders.get(value) == caller
        self.send_response_only(200 if is_done else 404)
        self.end_headers()


def delay_packets() -> None:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"far", TUN_WITHOUT_HEADER))
    # A real network does not slow down when the hosts are busy.
    with contextlib.suppress(PermissionError):
        os.nice(-20)
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    held: collections.deque[tuple[float, bytes]] = collections.deque()
    while True:
        wait = max(0, held[0][0] - time.monotonic()) if held else None
        if select.select([device], [], [], wait)[0]:
            held.append((time.monotonic() + one_way_seconds, os.read(device, 2000)))
        while held and held[0][0] <= time.monotonic():
            os.write(device, held.popleft()[1])


server = socketserver.ThreadingTCPServer(("10.61.1.254", 80), Api)
threading.Thread(target=server.serve_forever, daemon=True).start()
Path(__file__).with_name("provider.pid").write_text(str(os.getpid()))
delay_packets()
