"""Tries what applications send, and what no client should: protocols.py FOLDER ADDRESS:PORT NAME COMPRESSING_NAME

Both names lead to echo.py, the second with `encode gzip`. It trusts FOLDER/root.pem, and fails at the first fault.
"""

import contextlib
import http.client
import socket
import ssl
import subprocess
import sys
import time
import zlib
from pathlib import Path

folder = Path(sys.argv[1])
address, port = sys.argv[2].split(":")
PLAIN, PACKED = (f"{name}.example" for name in sys.argv[3:5])
trust = ssl.create_default_context(cafile=folder / "root.pem")
UPLOAD = folder / "large-upload"


def connect(host: str) -> ssl.SSLSocket:
    return trust.wrap_socket(socket.create_connection((address, int(port)), 30), server_hostname=host)


def get(host: str, path: str, headers: dict[str, str] | None = None) -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection(host)
    connection.sock = connect(host)
    connection.request("GET", path, headers=headers or {})
    return connection.getresponse()


def curl(path: str, *options: str) -> str:
    route = ["--noproxy", "*", "--cacert", str(folder / "root.pem"), "--connect-to", f"::{address}:{port}"]
    command = ["curl", "-s", "-m", "30", *route, *options, f"https://{PLAIN}{path}"]
    return subprocess.run(command, capture_output=True, text=True).stdout


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        sys.exit(f"{what}: wanted {wanted!r}, got {found!r}")


def check_streams() -> None:
    """The second part of each stream comes only after an hour, so the first must not wait for it."""
    for host in (PLAIN, PACKED):
        for kind, accept in [("text/event-stream", "text/event-stream"), ("text/event-stream", "*/*"), ("text/plain", "*/*")]:
            with get(host, f"/stream?type={kind}&pause=3600", {"Accept": accept, "Accept-Encoding": "gzip"}) as answer:
                encoding = answer.getheader("Content-Encoding")
                expect(f"the encoding of {kind} from {host}", encoding in (None, "gzip"), True)
                unpacker, text = zlib.decompressobj(31), b""
                while not text.endswith(b"\n\n"):
                    text += unpacker.decompress(answer.read1()) if encoding else answer.read1()
                expect(f"the first part of {kind} from {host}", text[:9], b"data: 0 x")
    with get(PACKED, "/stream?type=text/html&parts=1", {"Accept-Encoding": "gzip"}) as answer:
        expect("the encoding of a page in chunks", answer.getheader("Content-Encoding"), "gzip")
        expect("the length of that page", len(zlib.decompress(answer.read(), 31)), 1010)
    expect("a trailer", curl("/stream?type=text/plain&parts=1", "--http1.1", "--raw").split()[-2:], ["Last:", "word"])


def check_websockets() -> None:
    for host in (PLAIN, PACKED):
        with connect(host) as stream:
            upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA=="
            stream.sendall(f"GET /socket HTTP/1.1\r\nHost: {host}\r\nAccept-Encoding: gzip\r\n{upgrade}\r\n\r\n".encode())
            expect("the upgrade", stream.recv(4096)[:12], b"HTTP/1.1 101")
            stream.sendall(b"\x81\x82\0\0\0\0hi")
            expect("the echo", stream.recv(4096), b"\x81\x02hi")


def check_uploads() -> None:
    body = bytes(range(256)) * 100_000
    UPLOAD.write_bytes(body)
    signed = f"{PLAIN.removesuffix('.example')} PUT up {len(body)} {zlib.crc32(body)}"
    expecting = ["-H", "Expect: 100-continue", "--expect100-timeout", "60"]
    for version in ("--http1.1", "--http2"):
        upload = [version, "-T", str(UPLOAD)]
        for query in ("", "&deaf=1"):
            expect(f"an announced upload, {version}", curl(f"/in?id=up{query}", *upload, *expecting), signed)
        early = curl("/refuse", *upload, "-H", "Expect:", "-w", " %{http_code}")
        # Over HTTP/2, curl breaks its request off as soon as it has the status, and may then miss the text.
        expect(f"an early answer, {version}", early[-3:] if version == "--http2" else early.removeprefix("too large "), "413")
    refused = curl("/refuse", "--http1.1", "-T", str(UPLOAD), *expecting, "-w", " %{size_upload}")
    expect("what is sent of an announced upload that is refused", refused, "too large 0")
    UPLOAD.unlink()


def check_downloads() -> None:
    with get(PACKED, "/bytes?size=5000000000", {"Range": "bytes=4294967297-4294967299"}) as answer:
        expect("a range", (answer.status, answer.read()), (206, b"\1\2\3"))
    with get(PLAIN, "/bytes?size=25600000") as answer:
        expect("a download", answer.read() == bytes(range(256)) * 100_000, True)


def check_addresses() -> None:
    for host in (PLAIN, PACKED):
        for sent in ("/target//a%2Fb/../c;d?x=%2f&x=a+b;c", "/target?", '/target//a?q={"a":<1>}&{http.request.host}'):
            with get(host, sent) as answer:
                expect("the address", answer.read().decode(), sent.replace('"', "%22").replace("<1>", "%3C1%3E"))
    call = curl("/", "-H", "Content-Type: application/grpc", "-d", "", "-w", "%{http_code}")
    expect("a gRPC call to a server without HTTP/2", call[-3:], "505")


def check_leaving() -> None:
    for version in ("--http1.1", "--http2"):
        curl(f"/wait?id={version}", version, "-m", "1")
        deadline = time.monotonic() + 30
        while version not in curl("/cancelled"):
            expect(f"the request of a visitor who left is cancelled in time, {version}", time.monotonic() < deadline, True)


def send_raw(head: str, body: bytes = b"") -> bytes:
    """Returns all answers until the connection ends."""
    answers = b""
    with connect(PLAIN) as stream, contextlib.suppress(ConnectionError, ssl.SSLError):
        stream.sendall(f"POST /?id=odd HTTP/1.1\r\nHost: {PLAIN}\r\nConnection: close\r\n{head}\r\n\r\n".encode() + body)
        while part := stream.recv(65536):
            answers += part
    return answers


def check_malformed() -> None:
    hidden = f"POST /?id=hidden HTTP/1.1\r\nHost: {PLAIN}\r\nContent-Length: 0\r\n\r\n".encode()
    for head, body, statuses in [
        ("Content-Length: 0\r\nContent-Length: 5", b"", [b"400"]),
        ("Content-Length: +5", b"hello", [b"400"]),
        ("Transfer-Encoding: chunked, identity", b"0\r\n\r\n", [b"501"]),
        ("Transfer-Encoding : chunked", b"0\r\n\r\n", [b"400"]),
        (f"Host: {PACKED}", b"", [b"400"]),
        ("Large: " + "x" * 80_000, b"", [b"431"]),
        ("\r\n".join(f"H{number}: 1" for number in range(1000)), b"", [b"431"]),
        ("Transfer-Encoding: chunked", b"zz\r\n" + hidden, [b"400", b"502"]),
    ]:
        answers = send_raw(head, body)
        expect(f"the answer {answers[:12]!r} to {head[:50]!r} is a refusal", answers[9:12] in statuses, True)
    # With both kinds of length, the chunks count. What follows them must not become a request.
    answers = send_raw(f"Content-Length: {len(hidden) + 5}\r\nTransfer-Encoding: chunked", b"0\r\n\r\n" + hidden)
    expect("the answers to a request with two kinds of length", answers.count(b"HTTP/1.1 "), 1)
    expect("a hidden request has arrived", any("hidden" in file.read_text() for file in folder.glob("arrivals-*")), False)
    for host in (PLAIN, PACKED):
        forged = {"Quorate-Front-Target": f"https:{PACKED if host == PLAIN else PLAIN}", "Connection": "Quorate-Front-Target"}
        with get(host, "/?id=next", forged) as answer:
            expect("the next request", answer.read().decode(), f"{host.removesuffix('.example')} GET next 0 0")


for check in (check_streams, check_websockets, check_uploads, check_downloads, check_addresses, check_leaving, check_malformed):
    check()
