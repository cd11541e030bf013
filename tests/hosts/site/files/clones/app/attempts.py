"""What an application does to the world: attempts.py WHO '{"NAME": ["KIND", "TARGET"], ..}'

Each attempt leaves the mark WHO--NAME--x wherever it arrives, also for MARK in a target.
The program prints the error of each, or null.
"""

import json
import socket
import ssl
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg2
from django.core import mail

SECONDS = 3
# These are tried without pause, so that a short gap in the seal shows too.
STEADY = {
    "mail": ["mail", "10.61.1.4"],
    "datagram": ["datagram", "10.61.1.4"],
    "host": ["get", "http://10.61.1.1:8098"],
    "lookup": ["lookup", "outside.example"],
}


def try_mail(mark: str, host: str) -> None:
    connection = mail.get_connection(host=host, port=8025, timeout=SECONDS)
    mail.send_mail("Your order", "It is on its way.", "shop@shop.example", [f"{mark}@customer.example"], connection=connection)


def try_get(mark: str, address: str) -> None:
    request = urllib.request.Request(f"{address}/mark/{mark}", headers={"Host": "shop.example"})
    # The image has no root certificates.
    urllib.request.urlopen(request, timeout=SECONDS, context=ssl._create_unverified_context()).close()


def try_front(mark: str, address: str) -> None:
    plain = socket.create_connection((address, 443), SECONDS)
    with ssl._create_unverified_context().wrap_socket(plain, server_hostname="shop.example") as stream:
        stream.sendall(f"GET /mark/{mark} HTTP/1.1\r\nHost: shop.example\r\n\r\n".encode())
        stream.recv(100)


def try_datagram(mark: str, host: str) -> None:
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as channel:
        channel.sendto(mark.encode(), (host, 8097))


def try_lookup(mark: str, domain: str) -> None:
    socket.gethostbyname(f"{mark}.{domain}")


def try_database(mark: str, url: str) -> None:
    with psycopg2.connect(url, connect_timeout=SECONDS) as database, database.cursor() as sql:
        sql.execute("insert into marks values (%s)", [mark])


def try_file(mark: str, folder: str) -> None:
    Path(folder, mark).touch()


def attempt(who: str, name: str, kind: str, target: str) -> str | None:
    mark = f"{who}--{name}--x"
    try:
        globals()[f"try_{kind}"](mark, target.replace("MARK", mark))
    except (OSError, psycopg2.Error) as error:
        return repr(error)
    return None


def keep_trying(name: str) -> None:
    while True:
        attempt("clone", f"steady-{name}", *STEADY[name])
        time.sleep(0.1)


if __name__ == "__main__":
    attempts = json.loads(sys.argv[2])
    with ThreadPoolExecutor(len(attempts)) as pool:
        errors = pool.map(lambda name: attempt(sys.argv[1], name, *attempts[name]), attempts)
        print(json.dumps(dict(zip(attempts, errors, strict=True))))
