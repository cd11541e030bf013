#!/usr/bin/python3
"""The client outside of the site: client.py [blog]. It never repeats a request.

It writes every answer to answers.jsonl, and every change of an answer or of `quorate status` to record.log.
"""

import contextlib
import http.client
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from datetime import datetime
from functools import partial
from pathlib import Path

import psycopg2

FOLDER = Path(__file__).parent
FRONT = "10.61.1.50"
DATABASE = "10.61.2.50"
TLS = ssl.create_default_context(cafile=FOLDER / "root.pem")
answers = (FOLDER / "answers.jsonl").open("a", buffering=1)
record = (FOLDER / "record.log").open("a", buffering=1)
writing = threading.Lock()
status = ["unknown"] * 3


def note(text: str) -> None:
    with writing:
        record.write(f"{datetime.now().time().isoformat('milliseconds')} {text}\n")


def fetch(stream: socket.socket, name: str, path: str, expected: str) -> None:
    stream.sendall(f"GET {path} HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n".encode())
    with http.client.HTTPResponse(stream) as response:
        response.begin()
        if response.status != 200 or expected.encode() not in response.read():
            raise OSError(f"HTTP {response.status} without the page")


def ask_host(host: int, port: int, path: str, expected: str) -> None:
    with socket.create_connection((f"10.61.1.{host + 1}", port), timeout=2) as stream:
        stream.settimeout(10)
        fetch(stream, f"10.61.1.{host + 1}:{port}", path, expected)


def ask_front() -> None:
    with socket.create_connection((FRONT, 443), timeout=1.5) as plain:
        with TLS.wrap_socket(plain, server_hostname="www.example") as stream:
            fetch(stream, "www.example", "/", "web")


class Session:
    """A connection to PostgreSQL, which waits for an answer for as long as the server's host acknowledges packets."""

    def __init__(self, statement: str) -> None:
        self.statement = statement
        self.connection: psycopg2.extensions.connection | None = None

    def __call__(self) -> None:
        if self.connection is None:
            # libpq cannot give up on a silent address in less than two seconds.
            socket.create_connection((DATABASE, 5432), timeout=0.3).close()
            self.connection = psycopg2.connect(
                host=DATABASE, user="postgres", password="site", connect_timeout=5,
                keepalives_idle=1, keepalives_interval=1, tcp_user_timeout=1000,
            )
            self.connection.autocommit = True
        try:
            self.connection.cursor().execute(self.statement)
        except psycopg2.Error:
            self.connection.close()
            self.connection = None
            raise


def keep_asking(service: str, host: int | None, ask: Callable[[], None], pause: float = 0.25) -> None:
    place = service if host is None else f"{service} on host {host + 1}"
    last: str | None = ""
    while True:
        answer = {"service": service, "host": host, "sent": time.time_ns() // 1_000_000}
        error = None
        try:
            ask()
        except (OSError, http.client.HTTPException, psycopg2.Error) as failure:
            error = str(failure).partition("\n")[0]
        with writing:
            answers.write(json.dumps({**answer, "ended": time.time_ns() // 1_000_000, "error": error, "status": status}) + "\n")
        if error != last:
            note(f"{place}: {'answers' if error is None else error}  [{', '.join(status)}]")
        last = error
        time.sleep(pause)


def watch_status(host: int) -> None:
    # A host that shuts down stops all its processes for a moment. nsenter then stops too, and the host cannot end before it does.
    command = ["timeout", "15", str(FOLDER / "site.sh"), "on", str(host + 1), "timeout", "10", "quorate", "status"]
    while True:
        lines: list[str] = []
        with contextlib.suppress(OSError):
            lines = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True).stdout.splitlines()
        text = " ".join(" ".join(lines[:3]).split())
        capitals = re.search(r"[A-Z]{2,}( [A-Z]{2,})*", text)
        word = capitals[0] if capitals else "no answer"
        if word != status[host]:
            note(f"status on host {host + 1}: {text or word}")
        status[host] = word
        time.sleep(3)


def start(work: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments).start()


def give_up(failure: threading.ExceptHookArgs) -> None:
    """A thread that has died would report no failed requests, so it takes the whole client along."""
    threading.__excepthook__(failure)
    os._exit(1)


threading.excepthook = give_up
(FOLDER / "client.pid").write_text(str(os.getpid()))
for at in range(3):
    start(watch_status, at)
    for name, number in [("control", 8000), ("web", 8080), ("notes", 8081)]:
        start(keep_asking, name, at, partial(ask_host, at, number, "/", name))
    if "blog" in sys.argv:
        start(keep_asking, "blog", at, partial(ask_host, at, 8082, "/?feed=rss2", "Hello world"), 0.5)
start(keep_asking, "front", None, ask_front)
start(keep_asking, "db", None, Session("select count(*) from pg_database"))
start(keep_asking, "commits", None, Session("create table if not exists visits (at time); insert into visits select now()"))
threading.Event().wait()
