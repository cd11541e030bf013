"""What a change of one line costs in a large image: time beside Compose, bytes to other nodes, and room on the disks.

The times need an idle machine. QUORATE_TIMES_ONLY=1 ends the run after them.
"""

import os
import statistics

from computer import Computer, write_files
from hosts import HOSTS, SHARED, SHARED_ON_HOST, Failure, await_true, say, type_on
from reader import Reader, authorize

MB = 1_000_000
IMAGE_BYTES = 200 * MB
# Each release compiles this much, so that an image which is never removed shows on the disk.
RELEASE_BYTES = 4 * MB
MAX_EXTRA_SECONDS = 5
PAIRS = 7
RELEASES = 50
# The cluster remembers ten releases, so the disks should be level well before this one.
LEVEL_FROM = 30
OTHERS = (2, 3)
DOCKERFILE = f"""FROM busybox
RUN head -c {IMAGE_BYTES} /dev/urandom >/libraries
COPY index.html /pages/
RUN head -c {RELEASE_BYTES} /dev/urandom >/compiled
CMD ["httpd", "-f", "-h", "/pages"]
"""
COMPOSE_FILE = """name: NAME
services:
  web:
    build: .
    init: true
    restart: always
    expose: [80]
    volumes: [files:/files]
    healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1/"], interval: 1s}
volumes:
  files:
x-quorate: {copies: 1, max_loss: 5m}
"""
# It goes through SSH too, so that both sides pay for a login.
COMPOSE = f"ssh n1 sudo docker compose --project-directory {SHARED_ON_HOST}/plain"


def describe_project(name: str, number: int) -> dict[str, str]:
    """The two projects differ in the changed line, so neither finds the other's build in the cache."""
    return {"compose.yaml": COMPOSE_FILE.replace("NAME", name), "Dockerfile": DOCKERFILE, "index.html": f"{name} {number}"}


def read_received(host: int) -> int:
    return int(type_on(host, "cat /sys/class/net/eth1/statistics/rx_bytes"))


def measure_disk(host: int) -> int:
    # du fails if a file vanishes under it, and still prints the total.
    return int(type_on(host, "du -scxB1 /var/lib/{docker,quorate} /var/tmp 2>/dev/null || true").split()[-2])


class Benchmark:
    def __init__(self, reader: Reader) -> None:
        self.deploy_line = reader.deploy_line
        self.laptop = Computer("benchmark", SHARED.parent / "large")
        self.laptop.repository.mkdir()
        authorize(1, self.laptop.public_key)

    def time_compose(self, number: int) -> float:
        write_files(SHARED / "plain", describe_project("plain", number))
        return self.laptop.measure(f"{COMPOSE} up --build --wait")

    def time_release(self, number: int) -> float:
        self.laptop.commit(describe_project("large", number))
        took = self.laptop.measure(self.deploy_line)
        served = type_on(1, "curl -fsS -m 10 http://large-web.quorate.internal/")
        assert served == f"large {number}", f"release {number} serves {served!r}"
        return took

    def measure_release(self, number: int) -> tuple[float, int]:
        """Returns the seconds, and the most bytes that another node has received by the time that all have the image."""
        before = {host: read_received(host) for host in OTHERS}
        took = self.time_release(number)
        image = type_on(1, "docker images -q localhost/quorate-build/large/web").split()[0]
        inspect = f"docker image inspect --format '{{{{.Id}}}}' {image}"
        await_true("the other nodes have the image", lambda: all(type_on(host, inspect) for host in OTHERS))
        return took, max(read_received(host) - before[host] for host in OTHERS)

    def compare_with_compose(self) -> list[str]:
        self.time_compose(0)
        _, whole = self.measure_release(0)
        assert whole >= IMAGE_BYTES, f"the count misses traffic: the whole image took only {whole} bytes"
        extras = []
        finds = []
        for number in range(1, PAIRS + 1):
            plain = self.time_compose(number)
            took, received = self.measure_release(number)
            say(f"release {number}: Compose {plain:.1f} s, Quorate {took:.1f} s, {received / MB:.1f} MB to another node")
            extras.append(took - plain)
            if received >= IMAGE_BYTES / 10:
                finds.append(f"release {number} sent {received / MB:.1f} MB to another node")
        self.laptop.run(f"{COMPOSE} down")
        # Three hosts share this machine's processors, so a single slow release proves nothing.
        extra = statistics.median(extras)
        summary = f"the median release takes {extra:.1f} s more than with Compose"
        say(summary)
        return [*finds, summary] if extra > MAX_EXTRA_SECONDS else finds

    def watch_disks(self) -> list[str]:
        used = {}
        for number in range(PAIRS + 1, RELEASES + 1):
            if number % 10:
                self.time_release(number)
                continue
            self.measure_release(number)
            used[number] = {host: measure_disk(host) for host in HOSTS}
            say(f"after {number} releases, the hosts use {[size // MB for size in used[number].values()]} MB")
        # A quarter of what the releases add leaves room for logs, and for an image whose removal is due.
        allowed = (RELEASES - LEVEL_FROM) * RELEASE_BYTES / 4
        return [
            f"host {host} grew by {growth // MB} MB after release {LEVEL_FROM}:\n{type_on(host, 'docker system df')}"
            for host in HOSTS
            if (growth := used[RELEASES][host] - used[LEVEL_FROM][host]) > allowed
        ]


def measure_releases(reader: Reader) -> None:
    type_on(1, "docker import busybox.tar busybox")
    benchmark = Benchmark(reader)
    finds = benchmark.compare_with_compose()
    if os.environ.get("QUORATE_TIMES_ONLY"):
        say("the disks are not judged")
    else:
        finds += benchmark.watch_disks()
    reader.owner.quorate("delete large --purge --yes --wait")
    if finds:
        raise Failure("\n".join(finds))
