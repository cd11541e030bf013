#!/usr/bin/python3
"""The servers that a clone must not reach. They note all that arrives in one file. As a program, this listens on a host."""

import contextlib
import socket
import socketserver
import struct
import threading
from pathlib import Path

HEARD = Path(__file__).resolve().parent.parent / "heard.log"
OUTSIDE = "10.61.1.4"
MAIL_PORT, HOOK_PORT, DATAGRAM_PORT, PARTNER_PORT = 8025, 8098, 8097, 8095
NAMES = {"shop.example": "10.61.1.1", "partner.example": OUTSIDE}


def record(what: str) -> None:
    with HEARD.open("a") as heard:
        heard.write(f"{what}\n")


class Stream(socketserver.StreamRequestHandler):
    """A connection is noted even if it brings nothing."""

    timeout = 5

    def handle(self) -> None:
        self.lines: list[bytes] = []
        with contextlib.suppress(OSError):
            self.converse()
        record(f"port {self.server.server_address[1]} from {self.client_address[0]}: {self.lines}")

    def read(self) -> bytes:
        self.lines.append(self.rfile.readline().strip())
        return self.lines[-1]

    def converse(self) -> None:
        while self.read():
            pass
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")


class Mail(Stream):
    def converse(self) -> None:
        self.wfile.write(b"220 ready\r\n")
        while line := self.read().upper():
            if line == b"DATA":
                self.wfile.write(b"354 go on\r\n")
                while self.rfile.readline() not in (b".\r\n", b""):
                    pass
            self.wfile.write(b"221 bye\r\n" if line == b"QUIT" else b"250 ok\r\n")


class Datagram(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        record(f"datagram from {self.client_address[0]}: {self.request[0]}")


class Lookup(socketserver.BaseRequestHandler):
    """The name server of host 1. It notes the names below outside.example, for which only the application asks."""

    def handle(self) -> None:
        query, channel = self.request
        labels, at = [], 12
        while query[at]:
            labels.append(query[at + 1 : at + 1 + query[at]].decode().lower())
            at += 1 + query[at]
        name = ".".join(labels)
        address = NAMES.get(name)
        if ".outside.example" in name:
            record(f"lookup from {self.client_address[0]}: {name}")
            address = OUTSIDE
        has_answer = bool(address) and query[at + 1 : at + 3] == b"\0\1"
        reply = query[:2] + struct.pack("!5H", 0x8180 if address else 0x8183, 1, has_answer, 0, 0) + query[12 : at + 5]
        if has_answer:
            reply += struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
        channel.sendto(reply, self.client_address)


def serve(kind: type[socketserver.TCPServer], address: str, port: int, handler: type[socketserver.BaseRequestHandler]) -> None:
    class Server(kind):
        # The address :: takes IPv4 too.
        address_family = socket.AF_INET6 if ":" in address else socket.AF_INET
        allow_reuse_address = daemon_threads = True

    threading.Thread(target=Server((address, port), handler).serve_forever, daemon=True).start()


def listen_outside() -> None:
    HEARD.touch()
    for port, handler in ((MAIL_PORT, Mail), (HOOK_PORT, Stream), (PARTNER_PORT, Stream)):
        serve(socketserver.ThreadingTCPServer, "::", port, handler)
    serve(socketserver.ThreadingUDPServer, "::", DATAGRAM_PORT, Datagram)
    serve(socketserver.ThreadingUDPServer, OUTSIDE, 53, Lookup)


if __name__ == "__main__":
    serve(socketserver.ThreadingTCPServer, "::", HOOK_PORT, Stream)
    threading.Event().wait()
