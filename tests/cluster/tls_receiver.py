"""Takes posts by TLS, with cert.pem and key.pem of its folder. Prints its port, then a line for each post."""

import json
import ssl
from http.server import BaseHTTPRequestHandler, HTTPServer


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        print(self.path, self.headers["Authorization"], body["status"], flush=True)
        self.send_response(204)
        self.end_headers()


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("cert.pem", "key.pem")
server = HTTPServer(("127.0.0.1", 0), Receiver)
server.socket = tls.wrap_socket(server.socket, server_side=True)
print(server.server_port, flush=True)
server.serve_forever()
