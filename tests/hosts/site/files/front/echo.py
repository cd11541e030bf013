"""A fast application that signs its answers: echo.py NAME FOLDER [LISTEN_QUEUE]

It appends the id of each request that changes something to a file in FOLDER, and finishes its requests when it stops.
"""

import asyncio
import base64
import hashlib
import itertools
import os
import signal
import sys
import zlib
from collections.abc import AsyncIterator
from urllib.parse import parse_qsl

NAME, FOLDER = sys.argv[1:3]
BLOCK = bytes(range(256)) * 256
arrivals = os.open(f"{FOLDER}/arrivals-{NAME}-{os.getpid()}", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
busy: set[object] = set()
cancelled: set[str] = set()


class Request:
    def __init__(self, head: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        first, *lines = head.decode("latin-1").split("\r\n")[:-2]
        self.method, self.target, _ = first.split(" ")
        self.path, _, query = self.target.partition("?")
        self.query = dict(parse_qsl(query))
        self.headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
        self.reader, self.writer = reader, writer

    async def read_body(self) -> AsyncIterator[bytes]:
        if "transfer-encoding" in self.headers:
            while size := int(await self.reader.readline(), 16):
                yield (await self.reader.readexactly(size + 2))[:-2]
            await self.reader.readline()
        left = int(self.headers.get("content-length", 0))
        while left:
            part = await self.reader.readexactly(min(left, len(BLOCK)))
            left -= len(part)
            yield part

    def begin(self, status: int, *headers: str) -> None:
        self.writer.write("\r\n".join([f"HTTP/1.1 {status} -", *headers, "", ""]).encode())

    def answer(self, text: str, status: int = 200) -> None:
        head = f"HTTP/1.1 {status} -\r\nContent-Type: text/plain\r\nSigned: {text}\r\nContent-Length: {len(text)}\r\n\r\n"
        self.writer.write((head + ("" if self.method == "HEAD" else text)).encode())

    def send_chunk(self, chunk: bytes) -> None:
        self.writer.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))


async def sign(request: Request) -> None:
    number = request.query.get("id", "-")
    # This comes before the body, so that an attempt that breaks off counts too.
    if request.method not in ("GET", "HEAD"):
        os.write(arrivals, f"{number}\n".encode())
    if "expect" in request.headers and "deaf" not in request.query:
        request.begin(100)
    size = checksum = 0
    async for part in request.read_body():
        size, checksum = size + len(part), zlib.crc32(part, checksum)
    if "sleep" in request.query:
        await asyncio.sleep(float(request.query["sleep"]))
    request.answer(f"{NAME} {request.method} {number} {size} {checksum}")


async def send_bytes(request: Request) -> None:
    """Byte N has the value N modulo 256."""
    size = int(request.query["size"])
    first, last = map(int, request.headers.get("range", f"bytes=0-{size - 1}").removeprefix("bytes=").split("-"))
    partial = [f"Content-Range: bytes {first}-{last}/{size}"] if "range" in request.headers else []
    request.begin(206 if partial else 200, f"Content-Length: {last + 1 - first}", *partial)
    while first <= last:
        part = BLOCK[first % 256 :][: last + 1 - first]
        request.writer.write(part)
        first += len(part)
        await request.writer.drain()


async def send_stream(request: Request) -> None:
    request.begin(200, f"Content-Type: {request.query['type']}", "Transfer-Encoding: chunked", "Trailer: Last")
    pause = float(request.query.get("pause", 0))
    for number in range(int(request.query["parts"])) if "parts" in request.query else itertools.count():
        request.send_chunk(b"data: %d %s\n\n" % (number, b"x" * 1000))
        await request.writer.drain()
        await asyncio.sleep(pause)
    request.writer.write(b"0\r\nLast: word\r\n\r\n")


async def echo_websocket(request: Request) -> None:
    """Echoes frames of up to 125 bytes."""
    digest = hashlib.sha1((request.headers["sec-websocket-key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11").encode()).digest()
    request.begin(101, "Connection: Upgrade", "Upgrade: websocket", f"Sec-WebSocket-Accept: {base64.b64encode(digest).decode()}")
    while True:
        kind, length, *mask = await request.reader.readexactly(6)
        masked = await request.reader.readexactly(length & 127)
        request.writer.write(bytes([kind, len(masked), *(byte ^ mask[index % 4] for index, byte in enumerate(masked))]))


async def handle(request: Request) -> bool:
    """Returns False if the connection has to be closed."""
    if request.path == "/socket":
        await echo_websocket(request)
    elif request.path == "/stream":
        await send_stream(request)
    elif request.path == "/bytes":
        await send_bytes(request)
    elif request.path == "/refuse":
        request.answer("too large", 413)
        return False
    elif request.path == "/wait":
        await request.reader.read()
        cancelled.add(request.query["id"])
    elif request.path.startswith("/target"):
        request.answer(request.target)
    elif request.path == "/cancelled":
        request.answer(" ".join(cancelled))
    else:
        busy.add(request)
        try:
            await sign(request)
        finally:
            busy.discard(request)
    return True


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while await handle(Request(await reader.readuntil(b"\r\n\r\n"), reader, writer)):
            pass
    except (OSError, EOFError, ValueError):
        pass
    writer.close()


async def main() -> None:
    backlog = int(sys.argv[3]) if sys.argv[3:] else 1024
    server = await asyncio.start_server(serve, os.environ["HOST"], int(os.environ["PORT"]), backlog=backlog, limit=1 << 18)
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    await stopping.wait()
    server.close()
    while busy:
        await asyncio.sleep(0.05)
    os._exit(0)


asyncio.run(main())
