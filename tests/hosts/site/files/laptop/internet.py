"""Stands in for what the guides use of the internet: Docker Hub, ntfy, a heartbeat's monitor, a bucket and Let's Encrypt."""

import contextlib
import email.header
import hashlib
import http.server
import json
import platform
import socketserver
import ssl
import threading

from hosts import SHARED, SHARED_ON_HOST

ADDRESS = "10.61.1.4"
PORT = 8099
# Its path is as long as the bucket's address, so that tables keep their columns.
BUCKET = "backup-bucket"
# Everything else is typed as the pages have it.
FOR_THE_SITE = {
    "s3:https://s3.example.org/shop": f"{SHARED_ON_HOST}/{BUCKET}",
    "https://ntfy.sh/TOPIC": f"http://ntfy.example:{PORT}/TOPIC",
    "https://hc-ping.com/UUID": f"http://{ADDRESS}:{PORT}/heartbeat",
    "recipe caddy": f"recipe caddy --acme-ca https://{ADDRESS}:14000/dir",
    "pip install psycopg2-binary": "python3 -c 'import psycopg2'",
}
IMAGES = {"python": ("3.13-slim", "site-laptop/python.tar"), "busybox": ("latest", "busybox.tar")}
OCI = "application/vnd.oci.image"


def adapt_to_site(text: str) -> str:
    for written, used in FOR_THE_SITE.items():
        text = text.replace(written, used)
    return text


def adapt_to_page(text: str) -> str:
    for written, used in FOR_THE_SITE.items():
        text = text.replace(used, written)
    return text


def compute_digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def describe_blob(kind: str, content: bytes) -> dict[str, str | int]:
    return {"mediaType": f"{OCI}.{kind}", "digest": compute_digest(content), "size": len(content)}


def make_image(name: str, tag: str, file: str) -> dict[str, bytes]:
    """Returns what a registry answers at each path of the image."""
    layer = (SHARED / file).read_bytes()
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
    root = {"type": "layers", "diff_ids": [compute_digest(layer)]}
    config = json.dumps({"architecture": architecture, "os": "linux", "config": {}, "rootfs": root}).encode()
    blobs = {"config": describe_blob("config.v1+json", config), "layers": [describe_blob("layer.v1.tar", layer)]}
    manifest = json.dumps({"schemaVersion": 2, "mediaType": f"{OCI}.manifest.v1+json", **blobs}).encode()
    answers = {f"/v2/library/{name}/blobs/{compute_digest(blob)}": blob for blob in (layer, config)}
    return answers | {f"/v2/library/{name}/manifests/{key}": manifest for key in (tag, compute_digest(manifest))}


def start_internet() -> list[str]:
    """Returns the list to which the notifications will be added, each with its title as the first line."""
    (SHARED / BUCKET).mkdir()
    (SHARED / "hosts").write_text(f"127.0.0.1 localhost\n{ADDRESS} ntfy.example\n")
    (SHARED / "daemon.json").write_text(json.dumps({"registry-mirrors": [f"https://{ADDRESS}"]}))
    messages = []
    answers = {"/heartbeat": b"OK", "/v2/": b"{}"}
    for name, (tag, file) in IMAGES.items():
        answers |= make_image(name, tag, file)

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            title = email.header.make_header(email.header.decode_header(self.headers["Title"]))
            messages.append(f"{title}\n{self.rfile.read(int(self.headers['Content-Length'])).decode()}")
            self.send_response_only(204)
            self.end_headers()

        def do_GET(self) -> None:
            content = answers.get(self.path.partition("?")[0], b"")
            self.send_response_only(200 if content else 404)
            self.send_header("Content-Type", f"{OCI}.manifest.v1+json")
            self.send_header("Content-Length", str(len(content)))
            self.send_header("Docker-Content-Digest", compute_digest(content))
            self.end_headers()
            if self.command == "GET":
                # Docker hangs up when it no longer needs a download.
                with contextlib.suppress(OSError):
                    self.wfile.write(content)

        do_HEAD = do_GET

    receiver = socketserver.ThreadingTCPServer((ADDRESS, PORT), Handler)
    registry = socketserver.ThreadingTCPServer((ADDRESS, 443), Handler)
    # The hosts trust the authority's own certificate, which is for the same address.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(SHARED / "pebble.pem", SHARED / "pebble.key")
    registry.socket = tls.wrap_socket(registry.socket, server_side=True)
    for server in (receiver, registry):
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
    return messages
