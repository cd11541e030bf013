"""The page's reader, with a laptop, rented hosts and a receiver of notifications."""

import http.server
import json
import socketserver
import threading
from typing import Any

from computer import Computer
from hosts import SHARED, Failure, await_true, site, type_on
from owner import Owner
from page import RECEIVER, Page


def start_receiver() -> list[dict[str, Any]]:
    """Returns the list to which the messages will be added."""
    messages = []

    class Receiver(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            messages.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response_only(204)
            self.end_headers()

    threading.Thread(target=socketserver.TCPServer(RECEIVER, Receiver).serve_forever, daemon=True).start()
    return messages


def authorize(host: int, line: str) -> None:
    site("on", host, "tee", "-a", "/home/ann/.ssh/authorized_keys", text=f"{line}\n")


class Reader:
    def __init__(self, page: Page) -> None:
        self.page = page
        self.laptop = Computer("laptop", SHARED.parent / "shop")
        # The judge looks at the cluster through this, and not through SSH.
        self.owner = Owner(has_tunnel=False)
        self.messages = start_receiver()
        self.deploy_line = page.list_lines("Ten lines")[-1]
        self.hosts: set[int] = set()
        self.heading = "for sale"
        self.uploads = ["teapot"]

    def rent(self, host: int) -> None:
        type_on(host, "laptop/rent.sh")
        authorize(host, self.laptop.public_key)
        self.hosts.add(host)

    def load_base_image(self, host: int) -> None:
        type_on(host, f"docker import site-laptop/python.tar {self.page.base_image}")

    def check_served(self) -> bool:
        """The application lists an upload only if it has both the row and the file."""
        for host in sorted(self.hosts):
            self.laptop.resolve_to(host)
            served = self.laptop.run("curl -fsS https://shop.example/")
            if served != f"{self.heading}: {', '.join(self.uploads)}\n":
                raise Failure(f"host {host} serves {served!r} instead of `{self.heading}` with {self.uploads}")
        return True

    def upload(self, text: str) -> None:
        self.laptop.run(f"curl -fsS -d {text} https://shop.example/")
        self.uploads.append(text)

    def await_healthy(self) -> None:
        def is_healthy() -> bool:
            status = self.owner.ask("status")
            if status["verdict"]["word"] != "healthy":
                raise Failure(f"{status['verdict']}: {status['problems']}")
            return True

        await_true("the verdict is healthy", is_healthy, 90)

    def check_released(self, commit: str) -> None:
        self.check_served()
        versions = self.owner.quorate("versions shop")
        assert commit in versions, f"no release has the commit {commit}: {versions}"

    def release(self, heading: str, computer: Computer, lines: list[str]) -> None:
        files = self.page.files
        commit = computer.commit({**files, "app.py": files["app.py"].replace("for sale", heading)})
        computer.follow(lines)
        self.heading = heading
        self.check_released(commit)

    def check_refused(self, computer: Computer, line: str, changed: dict[str, str], cause: str) -> None:
        def look() -> tuple[Any, str]:
            return self.owner.ask("versions", "shop")["items"], type_on(1, "docker ps -q")

        before = look()
        computer.commit({**self.page.files, **changed})
        computer.expect_failure(line, cause)
        after = look()
        assert after == before, f"a refused deploy changed {before} to {after}"
        self.check_served()
