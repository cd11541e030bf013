#!/usr/bin/env python3
"""Types the tutorial's lines on rented hosts, and judges the result from the public side: tutorial.py PAGE

It runs on the client's network.
"""

import http.client
import json
import re
import socket
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

SHARED = Path(__file__).parent
HOSTS = (1, 2, 3)
TRUST = ssl.create_default_context(cafile=SHARED / "root.pem")
FOR_THE_LAB = {
    "10.0.0.0/24": "10.61.2.0/24",
    "s3:https://s3.example.org/shop": "/run/host/shared/backups",
    "recipe caddy": "recipe caddy --acme-ca https://10.61.1.4:14000/dir",
}
# It answers with its node's name, and echoes the lines of an upgraded connection.
ECHO = """
name: NAME
replicas: 3
labels: {host: "NAME.example, NAME.own.example"}
placement: {spread: require}
spec: {command: [python3, echo.py], port: auto}
health: {tcp: {}, min_uptime: 1s}
configs:
  - name: echo.py
    text: |
      import http.server, os
      class Page(http.server.BaseHTTPRequestHandler):
          def do_GET(self):
              if self.headers["Upgrade"]:
                  self.wfile.write(b"HTTP/1.1 101 OK\\r\\nConnection: Upgrade\\r\\nUpgrade: websocket\\r\\n\\r\\n")
                  self.wfile.writelines(self.rfile)
              else:
                  self.wfile.write(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + os.environb[b"QUORATE_NODE"])
      http.server.ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Page).serve_forever()
"""


def say(text):
    print(time.strftime("%T"), text, flush=True)


def site(*words, text=""):
    command = [SHARED / "site.sh", *map(str, words)]
    done = subprocess.run(command, input=text, text=True, capture_output=True, timeout=300, check=False)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def on(host, line, text=""):
    unit = ["systemd-run", "--wait", "--pipe", "--quiet", "-p", "KillMode=process", "-p", "WorkingDirectory=/root"]
    return site("on", host, *unit, "bash", "-o", "pipefail", "-c", line, text=text)


def await_true(what, seconds, condition):
    deadline, last = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if condition():
                say(what)
                return
        except OSError as error:
            last = error
        time.sleep(0.5)
    raise AssertionError(f"not within {seconds} s: {what}; {last}")


def list_blocks(part, language):
    return re.findall(rf"```{language}\n(.*?)```", part, re.DOTALL)


def follow(part):
    join = ""
    for block in list_blocks(part, "sh"):
        head, *lines = block.splitlines()
        for host in re.findall(r"n(\d)", head):
            for line in lines:
                command, _, printed = line.partition(" # ")
                # The hosts reach no archive, and have the packages already.
                command = re.sub(r"sudo apt [^&]*", "true ", command)
                say(f"n{host}$ {command}")
                said = on(host, command.replace("sudo quorate join TOKEN", join))
                print(said, end="")
                assert not printed or said.strip() == printed
                join = next(iter(re.findall(r"sudo quorate join \S+", said)), join)


def connect(host, name):
    return TRUST.wrap_socket(socket.create_connection((f"10.61.1.{host}", 443), 20), server_hostname=name)


def fetch(host, name):
    """Returns the page and the certificate."""
    with connect(host, name) as stream:
        stream.sendall(f"GET / HTTP/1.1\r\nHost: {name}\r\n\r\n".encode())
        answer = http.client.HTTPResponse(stream)
        answer.begin()
        if answer.status != 200:
            raise OSError(f"host {host} answers {answer.status} for {name}")
        return answer.read().decode(), stream.getpeercert(binary_form=True)


def list_certificates(name):
    return {fetch(host, name)[1] for host in HOSTS}


def scan(host):
    """Tries every port on which the host listens, or which it translates."""
    ports = set(map(int, re.findall(r"(?::|--dport )(\d+) ", on(host, "ss -Hltn; iptables -t nat -S"))))
    assert {443, 5432, 7000} < ports

    def is_open(port):
        with socket.socket() as probe:
            probe.settimeout(2)
            return probe.connect_ex((f"10.61.1.{host}", port)) == 0

    with ThreadPoolExecutor(len(ports)) as pool:
        return {port for port, answers in zip(ports, pool.map(is_open, ports), strict=True) if answers}


def change_records(path, **fields):
    server = http.client.HTTPConnection("127.0.0.1", 8055)
    server.request("POST", path, json.dumps(fields))
    assert server.getresponse().status == 200


def prepare():
    (SHARED / "backups").mkdir()
    site("router", "nft", "flush chain ip provider firewall")
    # The authority reaches each name on another host, so two challenges have to be passed on.
    for host, name in zip(HOSTS, ("shop", "chat", "other"), strict=True):
        change_records("/add-a", host=f"{name}.example", addresses=[f"10.61.1.{host}"])
        change_records("/set-servfail", host=f"{name}.own.example")
        on(host, "docker compose --project-directory /srv/control down --timeout 0")
        on(host, "printf '10.61.1.%s shop.example\n' 1 2 3 >>/etc/hosts")


def check_ports():
    for host in HOSTS:
        for change in ("ufw status | grep 'Status: active'", "ufw disable"):
            on(host, change)
            found = scan(host)
            say(f"host {host} after {change}: {found}")
            assert found == {80, 443}
        on(host, "ufw --force enable")


def check_rollout_and_renewal():
    streams = [connect(host, "chat.example") for host in HOSTS]
    for stream in streams:
        stream.sendall(b"GET / HTTP/1.1\r\nHost: chat.example\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        assert b" 101 " in stream.recv(4096)
    first = list_certificates("chat.example")
    with ThreadPoolExecutor() as pool:
        rollout = pool.submit(on, 1, "quorate restart other --wait && quorate migrate front-issuer --wait")
        while not rollout.done():
            list_certificates("other.example")
            time.sleep(0.1)
        rollout.result()
    say("a rollout has failed no request")
    on(1, "quorate secret change --wait")
    await_true("a renewal has reached all hosts", 200, lambda: not first & list_certificates("chat.example"))
    for stream in streams:
        stream.sendall(b"still here\n")
        assert stream.recv(4096) == b"still here\n"
        stream.close()
    say("the WebSockets are still open")


def is_serving(host: int) -> bool:
    try:
        return bool(fetch(host, "chat.example"))
    except OSError:
        return False


def check_isolation():
    def keep_asking(host):
        waits, end = [], time.monotonic() + 60
        while (began := time.monotonic()) < end:
            try:
                assert fetch(host, "chat.example")[0].endswith(str(host))
            except (ConnectionError, ssl.SSLEOFError):
                # A front refuses while another one serves all names, which ends when the shop has stopped.
                assert end - began > 10, f"host {host} still refuses"
                assert any(is_serving(other) for other in HOSTS), "all hosts refuse"
            except OSError as error:
                raise AssertionError(f"{end - began:.0f} s before the end") from error
            waits.append(time.monotonic() - began)
            time.sleep(0.2)
        slow = sum(wait > 1 for wait in waits)
        say(f"host {host} alone: {len(waits)} answers, {slow} after over a second, the slowest {max(waits):.1f} s")
        assert slow < len(waits) / 5

    site("cut", "private")
    with ThreadPoolExecutor() as pool:
        list(pool.map(keep_asking, HOSTS))
    site("heal")


def store_own_certificate(subject):
    name = f"-subj /CN={subject} -addext 'subjectAltName=DNS:*.own.example'"
    certificate = on(1, f"openssl req -x509 -newkey rsa:2048 -nodes -keyout own.key {name} | tee own.crt")
    TRUST.load_verify_locations(cadata=certificate)
    on(1, "cat own.crt own.key | quorate config put bought --secret -f -")
    return ssl.PEM_cert_to_DER_cert(certificate)


def check_own_certificate(recipe):
    first = store_own_certificate("first")
    on(1, recipe.replace("recipe caddy", "recipe caddy --certificate bought"))
    assert list_certificates("chat.own.example") == {first}
    say("all hosts serve the user's certificate")
    find_front = "pgrep -f '^[^ ]*caddy run --config run/start.json'"
    pids = [on(host, find_front) for host in HOSTS]
    second = store_own_certificate("second")
    await_true("all hosts serve its next version", 90, lambda: list_certificates("chat.own.example") == {second})
    assert pids == [on(host, find_front) for host in HOSTS]


def check_replacing_a_single_front(recipe):
    single = recipe.replace("recipe caddy", "recipe caddy --address 10.61.1.50")
    on(1, "quorate delete front-issuer --purge --yes --wait && quorate delete front --purge --yes --wait")
    on(1, single.replace("| sudo", "| sed /^address:/d | sudo"))
    assert "quorate delete front" in on(1, f"! ({recipe}\n) 2>&1")
    on(1, "quorate delete front --purge --yes --wait")
    on(1, recipe)
    await_true("all hosts have replaced a single front", 100, lambda: len(list_certificates("chat.example")) == 1)


def main():
    page = Path(sys.argv[1]).read_text()
    for written, used in FOR_THE_LAB.items():
        assert written in page, written
        page = page.replace(written, used)
    parts = {part.partition("\n")[0]: part for part in page.split("\n## ")}
    stack, application = parts["A Compose stack with HTTPS, failover and backups"], parts["Deploy the application"]
    prepare()
    on(1, "cat >backup.env", list_blocks(stack, "ini")[0])
    on(1, "cat >compose.yaml", list_blocks(stack, "yaml")[0])
    on(1, "cat >web.yaml", list_blocks(application, "yaml")[0])
    follow(parts["Close the firewall"] + stack)
    on(1, "quorate deploy -f - --wait", "---".join(ECHO.replace("NAME", name) for name in ("chat", "other")))
    names = ("Shop.example", "chat.example", "other.example")
    await_true("all hosts have the same certificates", 60, lambda: all(len(list_certificates(n)) == 1 for n in names))
    await_true("a failed order has its reason", 60, lambda: "acme:error" in on(2, "quorate why front"))
    recipe = re.search("quorate recipe caddy.*", stack)[0]
    check_own_certificate(recipe)
    follow(parts["Deploy the database"] + application)
    check_ports()
    check_rollout_and_renewal()
    check_replacing_a_single_front(recipe)
    check_isolation()


try:
    main()
except Exception:
    print(on(1, "quorate why front; quorate logs front | tail -n 30; quorate logs front-issuer | tail -n 30; true"))
    raise
