"""Sends mixed requests in bursts of 400 to instances of echo.py: bursts.py FOLDER COUNT ADDRESS:PORT,.. NAME,..

It trusts FOLDER/root.pem, never repeats a request, and keeps FOLDER/sent current. It ends once it has sent COUNT requests
and FOLDER/enough exists, and fails if an answer is missing or not the request's own, or if a request arrived twice.
"""

import asyncio
import random
import ssl
import sys
import time
import zlib
from collections import Counter
from pathlib import Path

WIDTH = 400
PATIENCE = 70
# The method, the size of the body, whether it has chunks, and how often this kind comes.
KINDS = [("GET", 0, False, 45), ("HEAD", 0, False, 3), ("POST", 200, False, 45), ("PUT", 3000, True, 5), ("DELETE", 0, False, 1)]
KINDS.append(("POST", 100_000, False, 1))
BODIES = {size: random.Random(size).randbytes(size) for _, size, _, _ in KINDS}
CHECKSUMS = {size: zlib.crc32(body) for size, body in BODIES.items()}
folder = Path(sys.argv[1])
trust = ssl.create_default_context(cafile=folder / "root.pem")
draw = random.Random(1)
faults: list[str] = []
changes: set[str] = set()


class Visitor:
    def __init__(self, address: str, name: str) -> None:
        self.address, self.name = address, name
        self.link: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    def close(self) -> None:
        if self.link:
            self.link[1].transport.abort()
        self.link = None

    async def exchange(self, number: int, method: str, size: int, has_chunks: bool) -> None:
        if self.link and (self.link[0].at_eof() or draw.random() < 0.002):
            self.close()
        if not self.link:
            host, port = self.address.split(":")
            self.link = await asyncio.open_connection(host, port, ssl=trust, server_hostname=f"{self.name}.example")
        reader, writer = self.link
        body = b"%x\r\n%s\r\n0\r\n\r\n" % (size, BODIES[size]) if has_chunks else BODIES[size]
        length = "Transfer-Encoding: chunked\r\n" if has_chunks else f"Content-Length: {size}\r\n" if size else ""
        cookie = "x" * (30_000 if number % 199 == 0 else 1)
        pause = "&sleep=0.05" if number % 97 == 0 else ""
        head = f"{method} /?id={number}{pause} HTTP/1.1\r\nHost: {self.name}.example\r\nCookie: a={cookie}\r\n{length}\r\n"
        writer.write(head.encode() + body)
        answer = (await reader.readuntil(b"\r\n\r\n")).decode()
        text = (await reader.readexactly(0 if method == "HEAD" else int(answer.split("Content-Length: ")[1].split()[0]))).decode()
        own = f"{self.name} {method} {number} {size} {CHECKSUMS[size]}"
        if answer[9:12] != "200" or f"Signed: {own}\r\n" not in answer or text != ("" if method == "HEAD" else own):
            raise ValueError(f"wanted {own!r}, got {answer[9:12]} {text!r}")
        if "Connection: close" in answer:
            self.close()

    async def visit(self, number: int) -> None:
        method, size, has_chunks, _ = draw.choices(KINDS, [kind[-1] for kind in KINDS])[0]
        if method not in ("GET", "HEAD"):
            changes.add(str(number))
        try:
            await self.exchange(number, method, size, has_chunks)
        except (OSError, EOFError, ValueError, IndexError) as error:
            faults.append(f"{time.strftime('%T')} {method} {number} for {self.name} at {self.address}: {error!r}")
            if len(faults) <= 20:
                print(faults[-1], flush=True)
            self.close()


async def send_bursts(count: int, addresses: list[str], names: list[str]) -> tuple[int, float]:
    """Returns the number of requests, and the time of the longest burst."""
    visitors = [Visitor(addresses[slot // len(names) % len(addresses)], names[slot % len(names)]) for slot in range(WIDTH)]
    sent, longest = 0, 0.0
    while sent < count or not (folder / "enough").exists():
        began = time.monotonic()
        await asyncio.wait_for(asyncio.gather(*(visitor.visit(sent + slot) for slot, visitor in enumerate(visitors))), PATIENCE)
        sent, longest = sent + WIDTH, max(longest, time.monotonic() - began)
        (folder / "sent.new").write_text(str(sent))
        (folder / "sent.new").rename(folder / "sent")
    return sent, longest


def main() -> None:
    sent, longest = asyncio.run(send_bursts(int(sys.argv[2]), sys.argv[3].split(","), sys.argv[4].split(",")))
    arrived = Counter(word for file in folder.glob("arrivals-*") for word in file.read_text().split() if word.isdigit())
    twice = sum(count > 1 for count in arrived.values())
    lost = len(changes - arrived.keys())
    print(f"{sent} requests, {len(faults)} failed or crossed; of {len(changes)} changes, {twice} arrived twice and {lost} never")
    print(f"the longest burst took {longest:.1f} s")
    sys.exit(1 if faults or twice or lost else 0)


main()
