"""Headless Chromium, driven through the pipe of its DevTools protocol."""

import json
import socket
import subprocess
import tempfile
import time
from typing import Any, NamedTuple

from hosts import Failure

OPTIONS = [
    "--headless",
    "--remote-debugging-pipe",
    "--no-sandbox",
    "--no-proxy-server",
    "--no-first-run",
    "--no-startup-window",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--ignore-certificate-errors",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE *.example",
    # Chromium's own resolver would take only a name's first line of /etc/hosts.
    "--disable-features=AsyncDns",
]


class Visit(NamedTuple):
    began: float
    ended: float
    error: str | None
    address: str | None = None
    reused_connection: bool = False


class Chromium:
    def __init__(self, prefix: list[str]) -> None:
        self.profile = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        self.pipe, other_end = socket.socketpair()
        command = [*prefix, "sh", "-c", 'exec chromium "$@" 3<&0 4>&0 >/dev/null 2>&1', "sh", *OPTIONS]
        with other_end:
            self.process = subprocess.Popen([*command, f"--user-data-dir={self.profile.name}"], stdin=other_end.fileno())
        self.unread = b""
        self.calls = 0
        self.response: dict[str, Any] = {}
        self.context: dict[str, Any] = {}
        self.tab: dict[str, Any] = {}

    def read_message(self) -> dict[str, Any]:
        while b"\0" not in self.unread:
            if not (more := self.pipe.recv(65536)):
                raise Failure("Chromium has ended")
            self.unread += more
        text, self.unread = self.unread.split(b"\0", 1)
        message: dict[str, Any] = json.loads(text)
        if message.get("method") == "Network.responseReceived" and message["params"]["type"] == "Document":
            self.response = message["params"]
        return message

    def call(self, method: str, seconds: float = 60, **parameters: object) -> dict[str, Any]:
        self.calls += 1
        self.pipe.settimeout(seconds)
        receiver = {} if method.startswith("Target.") else self.tab
        self.pipe.sendall(json.dumps({"id": self.calls, "method": method, "params": parameters, **receiver}).encode() + b"\0")
        while (message := self.read_message()).get("id") != self.calls:
            pass
        if "error" in message:
            raise Failure(f"{method}: {message['error']}")
        return dict(message["result"])

    def begin_anew(self) -> None:
        """Replaces the tab with that of a new visitor, who has no connection and remembers no address."""
        if self.context:
            self.call("Target.disposeBrowserContext", **self.context)
        self.context = self.call("Target.createBrowserContext")
        target = self.call("Target.createTarget", url="about:blank", **self.context)
        self.tab = self.call("Target.attachToTarget", flatten=True, **target)
        self.call("Network.enable")

    def visit(self, url: str, seconds: float) -> Visit:
        began = time.monotonic()
        try:
            navigation = self.call("Page.navigate", seconds, url=url)
            if error := navigation.get("errorText"):
                return Visit(began, time.monotonic(), error)
            while self.response.get("loaderId") != navigation["loaderId"]:
                self.read_message()
        except TimeoutError:
            return Visit(began, time.monotonic(), f"no answer in {seconds} s")
        response = self.response["response"]
        error = None if response["status"] == 200 else f"HTTP {response['status']}"
        return Visit(began, time.monotonic(), error, response["remoteIPAddress"], response["connectionReused"])

    def close(self) -> None:
        # Chromium ends when its pipe closes.
        self.pipe.close()
        self.process.wait(60)
        self.profile.cleanup()
