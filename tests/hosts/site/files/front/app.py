"""An application that records in SQLite each POST that reaches it, and finishes its open requests when it stops.

GET /arrivals lists the POSTs, and any other path describes the request. An upgraded connection echoes its bytes.
"""

import http.server
import json
import os
import signal
import sqlite3
import threading
import zlib

database = sqlite3.connect(f"{os.environ.get('QUORATE_STATE_DIR', '.')}/app.db", check_same_thread=False)
database.executescript("pragma journal_mode = wal; pragma synchronous = normal; create table if not exists arrivals (path)")
lock = threading.Condition()
open_requests: set[object] = set()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def parse_request(self) -> bool:
        with lock:
            open_requests.add(self)
        return super().parse_request()

    def handle_one_request(self) -> None:
        try:
            super().handle_one_request()
        finally:
            with lock:
                open_requests.discard(self)
                lock.notify()

    def answer(self, value: object) -> None:
        body = json.dumps(value).encode()
        self.send_response_only(200)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Cache-Control", "no-store")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        if self.headers["Upgrade"]:
            self.wfile.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
            self.wfile.writelines(self.rfile)
        elif self.path == "/arrivals":
            with lock:
                paths = [path for (path,) in database.execute("select path from arrivals")]
            self.answer(paths)
        else:
            self.answer({"release": os.environ.get("RELEASE"), "real_ip": self.headers.get_all("X-Real-IP")})

    def do_POST(self) -> None:
        # This comes before the body, so that an attempt that breaks off counts too.
        with lock, database:
            database.execute("insert into arrivals values (?)", [self.path])
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.answer({"size": len(body), "checksum": zlib.crc32(body)})


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
server = Server((os.environ["HOST"], int(os.environ["PORT"])), Handler)
threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()
signal.sigwait([signal.SIGTERM])
server.shutdown()
server.server_close()
lock.acquire()
lock.wait_for(lambda: not open_requests)
database.close()
