"""The guides' cluster on one, two or three hosts: a front, PostgreSQL, and two projects, of which one has ./data."""

import json
import re
import time

from ending import check_status
from hosts import HOSTS, SHARED, SHARED_ON_HOST, Failure, await_true, do_together, host_of, name_of, type_on, wipe_disk
from owner import FRONT_RECIPE, WAIT, Owner, make_image, publish_names
from project import BACKUPS
from records import PLACES

WITH_DATA = ("shop", "album", "db", "front-issuer")
RESTORE = f"init --restore {BACKUPS} --env-file {SHARED_ON_HOST}/backup.env"


def describe_ledger(name: str, mount: str, mark: int) -> dict[str, object]:
    return {
        "image": "ledger:0",
        "init": True,
        "restart": "always",
        "command": f"sh /ledger.sh {name} /records 80",
        "environment": {"RELEASE": str(mark)},
        "expose": [80],
        "volumes": [f"{mount}:/records", "./ledger.sh:/ledger.sh:ro"],
        "x-quorate": {"host": f"{name}.example"},
    }


class Cluster(Owner):
    def __init__(self) -> None:
        super().__init__(has_tunnel=False)
        self.volume = "orders"
        # What the shop's pages say in each of its releases.
        self.marks: dict[int, int] = {}

    def list_hosts(self) -> list[int]:
        return sorted(set(HOSTS) - self.off)

    def deploy_project(self, name: str, file: dict[str, object]) -> None:
        (SHARED / "compose.json").write_text(json.dumps({"name": name, **file}))
        copy = f"mkdir -p /srv/{name}; cp year/ledger.sh /srv/{name}; cp compose.json /srv/{name}/compose.yaml"
        type_on(self.choose_desk(), f"{copy}; cd /srv/{name}; quorate deploy -f compose.yaml {WAIT}")

    def release_shop(self, mark: int, renames_volume: bool = False) -> None:
        if renames_volume:
            self.volume = f"orders{mark}"
        file = {
            "services": {"web": describe_ledger("shop", self.volume, mark)},
            "volumes": {self.volume: {} if self.volume == "orders" else {"x-quorate": {"was": "orders"}}},
            "x-quorate": {"copies": 1, "every": "10s"},
        }
        self.deploy_project("shop", file)
        self.marks[self.ask("versions", "shop")["current"]] = mark

    def set_up(self) -> None:
        (SHARED / "backups").mkdir()
        (SHARED / "backup.env").write_text("RESTIC_PASSWORD=site\n")
        publish_names(tuple(PLACES))
        self.form_cluster()
        self.quorate("config put db-password --secret -f - <<<site")
        self.quorate("config put backup --secret -f backup.env")
        self.set_repository()
        make_image(1, "ledger", 0)
        do_together(self.deploy_recipe, ["postgres", FRONT_RECIPE])
        self.deploy("web")
        self.release_shop(0)
        type_on(1, "mkdir -p /srv/album/data")
        services = {"web": describe_ledger("album", "./data", 0), "tags": describe_ledger("tags", "tags", 0)}
        self.deploy_project("album", {"services": services, "volumes": {"tags": {}}})

    def back_up(self, name: str) -> str:
        """Returns the id of the new backup."""
        return re.findall(r"backup ([0-9a-f]{8})", self.quorate(f"backups {name} --now"))[0]

    def await_snapshot(self) -> None:
        began = time.time()
        self.quorate(f"config put mark -f - <<<{began}")
        await_true("the cluster has a new snapshot", lambda: (self.ask("backups")["cluster"]["stored_at"] or 0) > began * 1000)

    def find_data(self, service: str) -> dict:
        return next(row for row in self.list("state") if row["service"] == service)

    def list_standbys(self, service: str) -> list[int]:
        """Lists the live hosts that have a copy."""
        hosts = [host_of(row["node"]) for row in self.find_data(service).get("standbys", []) if row.get("taken_at")]
        return [host for host in hosts if host not in self.off]

    def destroy(self, hosts: list[int]) -> None:
        do_together(self.power_off, hosts)
        do_together(wipe_disk, hosts)

    def give_up(self, hosts: list[int]) -> None:
        for name in map(name_of, hosts):
            await_true(f"{name} is attested", lambda name=name: self.quorate(f"attest {name} --dead --reason burnt"))
        for name in map(name_of, hosts):
            await_true(f"{name} leaves", lambda name=name: self.quorate(f"leave {name}"))

    def rent(self, hosts: list[int]) -> None:
        do_together(self.power_on, hosts)
        do_together(self.install, hosts)

    def grow(self, count: int) -> None:
        desk = self.choose_desk()
        new = sorted(self.off)[: max(0, count - len(self.list_hosts()))]
        self.rent(new)
        for host in new:
            self.start_node(host, f"join {json.loads(type_on(desk, 'quorate -o json join-token'))['token']}")

    def await_three_hosts(self) -> None:
        """Waits until the cluster is as strong as a new one on three hosts."""

        def check() -> bool:
            services = {row["name"]: row for row in self.list("services")}
            ready = [member for member in (services["db"].get("primary") or {}).get("members", []) if member["ready"]]
            if len(ready) != 3 or services["front"]["replicas"]["healthy"] != 3 or not self.list_standbys("shop.stack"):
                raise Failure(f"db has {len(ready)} members, and the front {services['front']['replicas']}")
            return self.check_nodes() and check_status(self)

        await_true("the cluster has grown to three hosts", check)
