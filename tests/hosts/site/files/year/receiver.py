"""The owner's webhook and dead man's switch, on the client's network."""

import http.server
import json
import threading
import time
from dataclasses import dataclass

from hosts import note

ADDRESS = ("10.61.1.4", 8099)
URL = f"http://{ADDRESS[0]}:{ADDRESS[1]}"
SECRET = f"{URL}/hook\nheartbeat: {URL}/alive\n"


@dataclass(frozen=True)
class Message:
    arrived: float
    status: str
    title: str
    down: list[str]
    recovered: list[str]
    is_afterwards: bool


messages: list[Message] = []
heartbeats: list[float] = []


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        heartbeats.append(time.time())
        self.accept()

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        note(f"message: {json.dumps({key: value for key, value in body.items() if key != 'text'})}")
        messages.append(Message(time.time(), *(body[key] for key in ("status", "title", "down", "recovered", "afterwards"))))
        self.accept()

    def accept(self) -> None:
        self.send_response_only(204)
        self.end_headers()


def listen() -> None:
    threading.Thread(target=http.server.ThreadingHTTPServer(ADDRESS, Handler).serve_forever, daemon=True).start()
