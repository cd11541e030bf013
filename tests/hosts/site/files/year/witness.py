"""Watches the site from outside: what visitors get, what `status` says meanwhile, and which processes exist."""

import contextlib
import http.client
import itertools
import json
import os
import re
import socket
import ssl
import threading
import time
from collections import defaultdict, namedtuple
from collections.abc import Iterator

from hosts import HOSTS, SHARED, Failure, await_true, note, site
from project import APPLICATIONS

TRUST = ssl.create_default_context(cafile=SHARED / "root.pem")
# The command lines of what may never run twice. Only a primary has a writer of the log.
EXCLUSIVE = {
    "shop": rb"busybox httpd -r shop ",
    "worker": rb"sleep 365d",
    "notes": rb"busybox httpd -r notes ",
    "issuer": rb"\S* front-process .*QUORATE_SERVICE=front-issuer ",
    "primary": rb"postgres: .*walwriter",
}
REPLICATED = {
    "web": rb"/usr/bin/python3 app.py",
    "front": rb"\S* front-process ",
    "db": rb"\S*bin/postgres ",
}
PROGRAM = re.compile(b"|".join(b"(?P<%b>%b)" % (name.encode(), line) for name, line in (EXCLUSIVE | REPLICATED).items()))
OWN_GROUP = re.compile(rf"^0::.*/{re.escape(SHARED.parent.name)}-prod-fsn1-app-0(\d)/(.*)", re.MULTILINE)

Page = namedtuple("Page", "release run keys")
Write = namedtuple("Write", "key sent acknowledged run")
Verdict = namedtuple("Verdict", "asked host is_all_clear")
Process = namedtuple("Process", "program host pid")
Request = namedtuple("Request", "application host sent")

# The requests that a front has taken, and those that it has answered with a server error.
sent_requests: list[Request] = []
failed_requests: list[Request] = []


class Unreachable(Failure):
    """A host takes no connection, so a browser would try the next address."""


def fetch(host, application, key=""):
    name = f"{application}.example"
    try:
        plain = socket.create_connection((f"10.61.1.{host}", 443), timeout=0.5)
    except OSError as error:
        raise Unreachable(f"{name} on host {host}: {error}") from error
    plain.settimeout(4)
    try:
        with plain, TRUST.wrap_socket(plain, server_hostname=name) as stream:
            stream.sendall(f"GET /cgi-bin/ledger?{key} HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n".encode())
            request = Request(application, host, time.time())
            sent_requests.append(request)
            with http.client.HTTPResponse(stream) as response:
                response.begin()
                if response.status >= 500:
                    failed_requests.append(request)
                words = response.read().decode().split()
    except (OSError, http.client.HTTPException) as error:
        raise Failure(f"{name} on host {host}: {error}") from error
    if response.status != 200 or words[-1:] != ["end"]:
        raise Failure(f"{name} on host {host}: HTTP {response.status}")
    return Page(int(words[0]), words[1], set(words[2:-1]))


def is_all_clear(status):
    return status["verdict"]["word"] == "healthy"


def read_proc(pid, name):
    try:
        with open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
            return file.read(4096).replace(b"\0", b" ")
    except OSError:
        return b""


def may_be_of_clone(pid):
    """A clone runs the programs of its original on other data. PostgreSQL overwrites its variables, but works in its folder."""
    try:
        return "-clone-db" in os.readlink(f"/proc/{pid}/cwd") or b"QUORATE_CLONE=" in read_proc(pid, "environ")
    except OSError:
        return True


def list_processes():
    """Lists the oldest process of each instance, from this machine's own table. Its children share its control group."""
    groups = defaultdict(list)
    for pid in filter(str.isdigit, os.listdir("/proc")):
        line = read_proc(pid, "cmdline")
        if line.endswith(b" front-process "):
            # A front and its issuer have the same command line.
            line += read_proc(pid, "environ")
        program = PROGRAM.match(line)
        group = program and not may_be_of_clone(pid) and OWN_GROUP.search(read_proc(pid, "cgroup").decode())
        stat = group and read_proc(pid, "stat").rpartition(b")")[2].split()
        if stat:
            groups[program.lastgroup, int(group[1]), group[2]].append((int(stat[19]), int(pid)))
    return {Process(program, host, min(members)[1]) for (program, host, _), members in groups.items()}


class Witness:
    def __init__(self):
        self.writes = {application: [] for application in APPLICATIONS}
        self.failures = {application: [] for application in APPLICATIONS}
        self.verdicts = []
        self.writing = {application: threading.Lock() for application in APPLICATIONS}
        # When each set of processes was first seen together.
        self.double_runs = {}
        tasks = [(self.keep_writing, application) for application in APPLICATIONS]
        tasks += [(self.watch_status, host) for host in HOSTS]
        for work, *arguments in [*tasks, (self.watch_processes,)]:
            threading.Thread(target=work, args=arguments, daemon=True).start()

    def keep_writing(self, application):
        for first in itertools.cycle(range(len(HOSTS))):
            with self.writing[application]:
                sent = time.time()
                key = f"{sent:.3f}"
                try:
                    page = self.visit(HOSTS[first:] + HOSTS[:first], application, key)
                    self.writes[application].append(Write(key, sent, time.time(), page.run))
                except Failure as failure:
                    self.failures[application].append(sent)
                    note(f"visitor: {failure}")
            time.sleep(0.7)

    @contextlib.contextmanager
    def pause_writes(self) -> Iterator[None]:
        with contextlib.ExitStack() as held:
            for lock in self.writing.values():
                held.enter_context(lock)
            yield

    @staticmethod
    def visit(hosts, application, key):
        for host in hosts[:-1]:
            with contextlib.suppress(Unreachable):
                return fetch(host, application, key)
        return fetch(hosts[-1], application, key)

    def watch_status(self, host):
        last = None
        while True:
            asked = time.time()
            with contextlib.suppress(Failure):
                status = json.loads(site("on", host, "quorate", "-o", "json", "status", seconds=10))
                word = status["verdict"]["word"]
                self.verdicts.append(Verdict(asked, host, is_all_clear(status)))
                if word != last:
                    note(f"status on host {host}: {word} {[problem['cause'] for problem in status['problems']]}")
                last = word
            time.sleep(4)

    def watch_processes(self):
        while True:
            processes = list_processes()
            for program in EXCLUSIVE:
                # The listing takes time. Those that still live after it have all lived at its end.
                twins = [process for process in processes if process.program == program and read_proc(process.pid, "cmdline")]
                if len(twins) > 1:
                    self.double_runs.setdefault(frozenset(twins), time.time())
            time.sleep(0.3)

    def list_writes(self, application, since):
        return [write for write in self.writes[application] if write.sent >= since]

    def await_writes(self, *applications, count=1):
        now = time.time()
        for name in applications:
            await_true(f"{name} takes writes", lambda name=name: len(self.list_writes(name, now)) >= count)

    def list_pauses(self, application, since):
        """Lists the spans between acknowledged writes, up to now."""
        times = [write.acknowledged for write in self.list_writes(application, since)]
        return list(itertools.pairwise([since, *times, time.time()]))

    def list_outages(self, application: str, since: float) -> list[tuple[float, float]]:
        """Lists the spans from a failed request to the next acknowledged one."""
        outages = []
        for start, end in self.list_pauses(application, since):
            if failed := [sent for sent in self.failures[application] if start <= sent < end]:
                outages.append((failed[0], end))
        return outages
