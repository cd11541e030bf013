"""A web server of which only the leader answers; the others redirect to it: python3 redirect.py CONFIG.json

{"identifier": "a", "listen_host": "127.0.0.1", "listen_port": 8001, "peers": []}
"""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from quorate import QCluster


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        leader = cluster.get_leader_info()
        if cluster.is_leader():
            self.send_response(200)
        elif leader:
            self.send_response(307)
            self.send_header("Location", f"http://{leader.host}:{leader.port}/{self.path.lstrip('/')}")
        else:
            self.send_response(503)
        self.end_headers()
        self.wfile.write(f"{cluster.identifier}\n".encode())


with open(sys.argv[1], "rb") as file:
    config = json.load(file)
server = ThreadingHTTPServer((config["listen_host"], config["listen_port"]), Handler)
with QCluster(**config) as cluster:
    server.serve_forever()
