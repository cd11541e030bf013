"""What the parts share: deploys, names, requests to one host's front, and the list of finds."""

import contextlib
import http.client
import json
import socket
from collections.abc import Iterable
from typing import Any

from hosts import HOSTS, SHARED, Failure, await_true, host_of, say
from owner import WAIT, Owner
from witness import TRUST

FOLDER = SHARED / "front"
DEPLOY_FRONT = f"recipe caddy --acme-ca https://10.61.1.4:14000/dir | quorate deploy -f - {WAIT}"
owner = Owner(has_tunnel=False)
finds: list[str] = []


def report(find: str) -> None:
    finds.append(find)
    say(f"  WRONG {find}")


def address_of(host: int) -> str:
    return f"10.61.1.{host}"


class Connection(http.client.HTTPConnection):
    """A kept connection for https://SERVICE.example to one address. It never repeats a request."""

    def __init__(self, address: str, service: str) -> None:
        super().__init__(f"{service}.example")
        self.address = address

    def connect(self) -> None:
        self.sock = TRUST.wrap_socket(socket.create_connection((self.address, 443), 70), server_hostname=self.host)

    def ask(self, path: str, body: bytes | None = None) -> bytes:
        method = "GET" if body is None else "POST"
        try:
            self.request(method, path, body)
            response = self.getresponse()
            page = response.read()
            if response.status != 200:
                raise http.client.HTTPException(f"HTTP {response.status}")
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise Failure(f"{method} {self.host}{path} at {self.address}: {error!r}") from error
        return page


def fetch(address: str, service: str, path: str = "/") -> bytes:
    with contextlib.closing(Connection(address, service)) as connection:
        return connection.ask(path)


def await_served(service: str) -> None:
    await_true(f"all hosts serve {service}", lambda: all(fetch(address_of(host), service) for host in HOSTS), 90)


def describe_app(name: str) -> dict[str, Any]:
    return {
        "name": name,
        "labels": {"host": f"{name}.example"},
        "state": {"dir": "data"},
        "spec": {
            "command": ["/usr/bin/python3", "app.py"],
            "user": "www-data",
            "port": "auto",
        },
        "health": {"http": {"path": "/"}, "min_uptime": "1s"},
        "update": {"order": "stop_first", "healthy_for": "1s"},
        "configs": [{"name": "app.py", "text": (FOLDER / "app.py").read_text()}],
    }


def deploy(file: dict[str, Any]) -> None:
    (FOLDER / f"{file['name']}.yaml").write_text(json.dumps(file, indent=2))
    owner.quorate(f"deploy -f front/{file['name']}.yaml {WAIT}")


def publish(file: dict[str, Any]) -> None:
    """Deploys a new service, and waits until every host serves it."""
    deploy(file)
    await_served(file["name"])


def find_host(service: str) -> int:
    return host_of(next(row for row in owner.list("instances") if row["service"] == service)["node"])


def resolve_to(name: str, hosts: Iterable[int]) -> list[str]:
    """Returns the beginning of a command for which the name has these hosts' addresses, in this order."""
    file = FOLDER / f"{name}.hosts"
    file.write_text("".join(f"{address_of(host)} {name}\n" for host in hosts))
    script = 'mount --bind "$0" /etc/hosts; mount --bind /dev/null /etc/resolv.conf; RESOLV_MULTI=on exec "$@"'
    return ["unshare", "--mount", "sh", "-ec", script, str(file)]
