"""A scripted stand-in for a node or a proxy, for the answers that a real node gives only for a moment."""

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from quorate import Client


def await_true(condition, describe=lambda: ""):
    deadline = time.monotonic() + 60
    while not (result := condition()):
        assert time.monotonic() < deadline, f"the condition did not come true: {describe()}"
        time.sleep(0.02)
    return result


def listing(*ids, stale=False):
    endpoints = [{"id": it, "host": "127.0.0.1", "port": 1, "tags": [], "metadata": ""} for it in ids]
    return 200, {"index": "i", "stale": stale, "endpoints": endpoints}


def status(is_leader=True, attempts=()):
    leader = {"identifier": "a", "host": "", "port": 0, "metadata": "", "token": "1.2"} if is_leader else None
    return 200, {"session": "s", "index": "i", "is_leader": is_leader, "leader": leader, "attempts": attempts}


class FakeNode:
    """Gives `answer` to every request while `is_open` is set, and records the requests in `calls`."""

    def __init__(self, answer):
        self.answer, self.calls, self.is_open = answer, [], threading.Event()
        self.is_open.set()
        self.is_holding = False
        node = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                node.calls.append((self.path, json.loads(self.rfile.read(int(self.headers["content-length"] or 0)) or "{}")))
                while not node.is_open.wait(0.02):
                    node.is_holding = True
                time.sleep(0.02)
                code, body = node.answer
                self.wfile.write(f"HTTP/1.0 {code} \r\n\r\n{body if isinstance(body, str) else json.dumps(body)}".encode())

            do_POST = do_GET

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.server.handle_error = lambda *_: None
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self.address = f"127.0.0.1:{self.server.server_port}"
        self.client = Client(self.address, "token")

    def bodies(self, path):
        return [body for called, body in self.calls if called.endswith(path)]
