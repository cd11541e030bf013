"""The shop's visitors. They keep their connections, as browsers do, and never repeat a request."""

import http.client
import itertools
import json
import queue
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from hosts import HOSTS, Failure, note
from witness import TRUST

REQUESTS_PER_SECOND = 20
REQUESTS_PER_UPLOAD = 4
TIMEOUT = 10
FORM = '--part\r\nContent-Disposition: form-data; name="file"; filename="{name}"\r\n\r\n{name}\r\n--part--\r\n'


class Browser(http.client.HTTPConnection):
    """A connection to the front of one host."""

    def __init__(self, front: int, name: str = "shop.example", patience: float = TIMEOUT) -> None:
        super().__init__(name, timeout=patience)
        self.front = front

    def connect(self) -> None:
        plain = socket.create_connection((f"10.61.1.{self.front}", 443), self.timeout)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock = TRUST.wrap_socket(plain, server_hostname=self.host)

    def ask(self, path: str, upload: str | None = None) -> Any:
        what = f"{'POST' if upload else 'GET'} {path} on host {self.front}"
        try:
            if upload:
                self.request("POST", path, FORM.format(name=upload), {"Content-Type": "multipart/form-data; boundary=part"})
            else:
                self.request("GET", path)
            response = self.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise Failure(f"{what}: {error!r}") from error
        if response.status != 200:
            raise Failure(f"{what}: HTTP {response.status} {body[:80]!r}")
        return json.loads(body)


class Visitors:
    """Sends requests through all fronts during a `with` block. A slow answer does not delay the next request."""

    def __init__(self) -> None:
        self.waits: list[float] = []
        self.failures: list[str] = []
        self.releases: set[int] = set()
        self.uploads: set[str] = set()
        self.idle: dict[int, queue.SimpleQueue[Browser]] = {host: queue.SimpleQueue() for host in HOSTS}
        self.is_over = threading.Event()
        self.sender = threading.Thread(target=self.keep_sending)

    def __enter__(self) -> "Visitors":
        self.sender.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_over.set()
        self.sender.join()
        self.idle.clear()

    def keep_sending(self) -> None:
        began = time.monotonic()
        visits = []
        with ThreadPoolExecutor(REQUESTS_PER_SECOND * TIMEOUT) as pool:
            for count, host in enumerate(itertools.cycle(HOSTS)):
                if self.is_over.wait(began + count / REQUESTS_PER_SECOND - time.monotonic()):
                    break
                upload = None if count % REQUESTS_PER_UPLOAD else str(time.time_ns())
                visits.append(pool.submit(self.visit, host, upload))
        self.failures += [repr(error) for visit in visits if (error := visit.exception())]

    def visit(self, host: int, upload: str | None) -> None:
        try:
            browser = self.idle[host].get_nowait()
        except queue.Empty:
            browser = Browser(host)
        sent = time.monotonic()
        try:
            self.releases.add(browser.ask("/", upload)["release"])
            if upload:
                self.uploads.add(upload)
        except Failure as failure:
            self.failures.append(f"{time.strftime('%T')} {failure}")
            note(f"visitor: {failure}")
        self.waits.append(time.monotonic() - sent)
        self.idle[host].put(browser)
