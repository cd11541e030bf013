"""A stand-in for Docker on a Unix socket. It refuses every pull, and names the login that came with the request."""

import base64
import http.server
import json
import socketserver
import sys


class Engine(http.server.BaseHTTPRequestHandler):
    def answer(self, status, value):
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        path = self.path.split("?")[0]
        if path.endswith("/events"):
            self.send_response(200)
            self.end_headers()
            self.rfile.read()
        elif path.endswith(("/_ping", "/info")):
            self.answer(200, {"DockerRootDir": "/"})
        elif path.endswith("/containers/json"):
            self.answer(200, [])
        else:
            self.answer(404, {"message": "no such object"})

    do_DELETE = do_GET

    def do_POST(self):
        login = json.loads(base64.urlsafe_b64decode(self.headers.get("x-registry-auth", "")) or "{}")
        given = " ".join(f"{key}={login[key]}" for key in ("username", "password", "identitytoken") if login.get(key))
        self.answer(500, {"message": f"denied for {given}" if given else "no basic auth credentials"})

    def log_message(self, *_):
        pass


socketserver.ThreadingUnixStreamServer(sys.argv[1], Engine).serve_forever()
