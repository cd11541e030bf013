"""The front's requests per second beside those of one plain Caddy, with the same host, back end and HTTPS."""

import os
import re
import statistics
import subprocess
from typing import NamedTuple

from bed import FOLDER, find_host, owner, publish, report, resolve_to
from hosts import SHARED_ON_HOST, Failure, await_true, say, type_on

# The build of the tests optimises little, and its proxy takes more than twice the time of a release build's.
MIN_SHARE = 0.8 if "QUORATE_PROGRAM" in os.environ else 0.5
ROUNDS = 5
SECONDS = 4
CONNECTIONS = 32
MAX_GROWTH_KIB = 4096
PLAIN_PORT = 8443
BACK_END = {
    "name": "fast",
    "labels": {"host": "fast.example"},
    # The back end takes little time, so that it does not hide the difference between the proxies.
    "spec": {"command": ["/usr/bin/caddy", "respond", "--listen", ":8090", "hello"], "user": "www-data", "port": 8090},
    "health": {"tcp": {}, "min_uptime": "1s"},
}
PLAIN = """{
  admin off
  auto_https off
}
https://fast.example:%d {
  tls /root/plain.crt /root/plain.key
  reverse_proxy 10.61.2.%d:8090
}
"""


class Round(NamedTuple):
    requests: int
    rate: float


class Sizes(NamedTuple):
    tracked_connections: int
    supervisor_kib: int
    folder_kib: int


def run_wrk(host: int, port: int, seconds: int = SECONDS) -> Round:
    command = ["wrk", "-t1", f"-c{CONNECTIONS}", f"-d{seconds}s", "--timeout", "10s", f"https://fast.example:{port}/"]
    said = subprocess.check_output([*resolve_to("fast.example", [host]), *command], text=True)
    for errors in re.findall(r"(?:Non-2xx|Socket errors).*", said):
        report(f"wrk on port {port}: {errors}")
    return Round(int(re.findall(r"(\d+) requests in", said)[0]), float(re.findall(r"Requests/sec: *(\S+)", said)[0]))


def start_plain_caddy(host: int) -> None:
    (FOLDER / "Caddyfile").write_text(PLAIN % (PLAIN_PORT, host))
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /root/plain.key"
    type_on(host, f"openssl req -x509 {key} -subj /CN=plain -addext subjectAltName=DNS:fast.example -out /root/plain.crt")
    type_on(host, f"ufw allow {PLAIN_PORT}/tcp")
    type_on(host, f"systemd-run --unit plain -p Type=notify -E HOME=/root caddy run --config {SHARED_ON_HOST}/front/Caddyfile")


def measure_sizes(host: int) -> Sizes:
    """Leaves out the access log, which grows with the requests until it reaches its own limit."""
    script = r"""caddy=$(ss -Hltnp 'sport = 443' | grep -oP 'pid=\K\d+' | sed -n 1p)
    cat /proc/sys/net/netfilter/nf_conntrack_count
    awk '/^RssAnon/ {print $2}' /proc/$(($(ps -o ppid= $caddy)))/status
    { du -sk --exclude access /proc/$caddy/cwd/ 2>/dev/null || true; } | cut -f 1"""
    return Sizes(*map(int, type_on(host, script).split()))


def read_count() -> int:
    service = next(row for row in owner.list("services") if row["name"] == "fast")
    return int(service.get("traffic", {}).get("total", {}).get("requests", 0))


def check_speed() -> None:
    publish(BACK_END)
    host = find_host("fast")
    start_plain_caddy(host)
    run_wrk(host, PLAIN_PORT, 1)
    sent = run_wrk(host, 443, 2).requests
    first = measure_sizes(host)
    say(f"at first: {first}")
    shares = []
    for number in range(ROUNDS):
        rounds = {port: run_wrk(host, port) for port in sorted((443, PLAIN_PORT), reverse=number % 2 == 1)}
        front, plain = rounds[443], rounds[PLAIN_PORT]
        sent += front.requests
        shares.append(front.rate / plain.rate)
        sizes = measure_sizes(host)
        say(f"front {front.rate:.0f}/s, plain Caddy {plain.rate:.0f}/s, share {shares[-1]:.2f}; {sizes}")
    type_on(host, "systemctl stop plain")
    share = statistics.median(shares)
    say(f"the median share is {share:.2f}")
    if share < MIN_SHARE:
        report(f"the front serves {share:.2f} of a plain Caddy's requests, less than {MIN_SHARE}")
    # Each run of wrk leaves its own connections in the table, and those to the back end. Health checks add some.
    if sizes.tracked_connections - first.tracked_connections > ROUNDS * CONNECTIONS * 4 + 1000:
        report(f"the table of connections grows with the requests: from {first} to {sizes}")
    if max(sizes.supervisor_kib - first.supervisor_kib, sizes.folder_kib - first.folder_kib) > MAX_GROWTH_KIB:
        report(f"the front's memory or files grow with the requests: from {first} to {sizes}")

    def has_counted() -> bool:
        # wrk omits the requests that are open when it ends, and a few others came before it.
        if not sent <= (counted := read_count()) <= sent + (ROUNDS + 1) * CONNECTIONS + 100:
            raise Failure(f"it has counted {counted}")
        say(f"wrk has counted {sent} requests, and the front {counted}")
        return True

    await_true(f"the front has counted wrk's {sent} requests", has_counted, 30)
    owner.quorate("delete fast --purge --yes")
