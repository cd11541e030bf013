"""The site's owner, who sets it up as the tutorial says and types the commands of the manual."""

import json
import os
import shutil
import time
import urllib.request

import receiver
from hosts import HOSTS, SHARED, Failure, await_true, do_together, host_of, name_of, site, type_on
from project import ALBUM, ALBUM_FILE, ALBUM_HOST, APPLICATIONS, BACKUPS, Project

WAIT = "--wait --timeout 4m"
AS_FROM_SHELL = "systemd-run --wait --pipe --quiet -p KillMode=process -E HOME=/root"
PSQL = "PGPASSWORD=site PGCONNECT_TIMEOUT=5 psql -h db.quorate.internal -U postgres -At"
REDIS = "REDISCLI_AUTH=site timeout 10 redis-cli -e -h redis.quorate.internal"
ADD_PHOTO = """mkdir -p /data/$0/empty; cd /data/$0; head -c 300000 /dev/urandom >"a photo"; ln -s "a photo" cover
chown 33:33 "a photo"; chmod 640 "a photo"; echo $0 >>/data/index; echo $0 >/thumbnails/$0"""
PACK_PSQL = """cp busybox.tar psql.tar; programs=$(echo /usr/lib/postgresql/*/bin)
tar -rf psql.tar -C $programs --transform 's|^|usr/bin/|' psql
ldd $programs/psql | grep -o '/[^ ]*' | sed -E 's|^(/usr)?/|usr/|' | tar -rhf psql.tar -C / -T -"""
FRONT_RECIPE = "caddy --acme-ca https://10.61.1.4:14000/dir"
# The folder with the package of the last release, if the site begins on that.
OLD_PACKAGES = os.environ.get("QUORATE_OLD_PACKAGES")
# The services that own a state folder with a standby copy.
DATA_OF = {"shop": "shop.stack", "notes": "notes", "issuer": "front-issuer"}


class Owner:
    def __init__(self, has_tunnel):
        self.has_tunnel = has_tunnel
        self.is_on_old_release = bool(OLD_PACKAGES)
        self.project = Project(has_database=not OLD_PACKAGES)
        self.off = set()
        self.cut_off = set()
        # Each loss of power, with its host and time.
        self.deaths: list[tuple[int, float]] = []

    def choose_desk(self):
        """Returns the host on which the owner types."""
        return min(set(HOSTS) - self.off - self.cut_off, default=1)

    def quorate(self, line):
        return type_on(self.choose_desk(), f"quorate {line}")

    def ask(self, *words):
        return json.loads(site("on", self.choose_desk(), "quorate", "-o", "json", *words, seconds=30))

    def list(self, table):
        return await_true(f"`quorate {table}` answers", lambda: self.ask(table))["items"]

    def read_data(self, name):
        return next(row for row in self.list("state") if row["service"] == DATA_OF[name])

    def read_copy_time(self, name):
        return max((standby.get("taken_at") or 0 for standby in self.read_data(name).get("standbys", [])), default=0) / 1000

    def await_copy(self, name):
        now = time.time()
        await_true(f"{name} has a new standby copy", lambda: self.read_copy_time(name) > now)

    def find_host(self, role):
        """Returns the host of `leader`, `primary`, `standby` (that of the shop), or a name in DATA_OF."""
        if role == "leader":
            return host_of(await_true("there is a leader", lambda: self.ask("status")["standing"]["leader"]))
        if role == "primary":
            return host_of(next(row for row in self.list("services") if row["name"] == "db")["primary"]["node"])
        if role == "standby":
            return host_of(self.read_data("shop")["standbys"][0]["node"])
        return host_of(self.read_data(role)["node"])

    def read_nodes(self):
        return {host_of(row["name"]): row for row in self.list("nodes")}

    def await_lost(self, host):
        await_true(f"host {host} counts as lost", lambda: self.read_nodes()[host]["state"] in ("lost", "fenced"))

    def power_off(self, host):
        self.off.add(host)
        site("power", "off", host)
        self.deaths.append((host, time.time()))

    def power_on(self, host):
        site("power", "on", host)
        self.off.remove(host)

    def cut(self, *hosts):
        self.cut_off.update(hosts)
        site("cut", "private", *hosts)

    def end_faults(self):
        site("heal")
        self.cut_off.clear()
        do_together(self.power_on, sorted(self.off))

    def build_image(self):
        """Makes the shop's image on one host. Quorate has to bring it to the others."""
        make_image(self.choose_desk(), "shop", self.project.releases["shop"], "psql.tar")

    def read_orders(self) -> dict[str, str]:
        """Returns when each write to the shop got its row."""
        type_on(self.choose_desk(), f"{PSQL} -d shop -c 'select key, noted from orders' >orders.txt")
        return dict(line.split("|") for line in (SHARED / "orders.txt").read_text().splitlines())

    def await_orders(self, keys: set[str]) -> dict[str, str]:
        def read() -> dict[str, str]:
            orders = self.read_orders()
            if missing := keys - orders.keys():
                raise Failure(f"{len(missing)} have none, the first of them {min(missing)}")
            return orders

        return await_true("the shop gives its writes their rows", read, 60)

    def deploy_album(self) -> None:
        make_image(ALBUM_HOST, "album", 0)
        type_on(ALBUM_HOST, f"mkdir -p {ALBUM}/data; echo '{json.dumps(ALBUM_FILE)}' >{ALBUM}/compose.yaml")
        self.deploy_album_file()

    def deploy_album_file(self) -> None:
        type_on(ALBUM_HOST, f"cd {ALBUM}; quorate deploy -f compose.yaml {WAIT}")

    def restore_album(self) -> None:
        """Only its backup brings the album back to an empty host."""
        type_on(ALBUM_HOST, "docker load -i album:0.tar")
        self.quorate(f"state album --restore latest --confirm album {WAIT}")

    def add_marks(self) -> None:
        """Writes to the services that have no visitors."""
        mark = time.time_ns()
        container = "$(docker ps -q --filter volume=/data)"
        type_on(ALBUM_HOST, f"docker exec {container} sh -ec '{ADD_PHOTO}' {mark}")
        type_on(self.choose_desk(), f"{REDIS} rpush marks {mark}")

    def deploy(self, application, options=""):
        self.quorate(f"deploy -f {self.project.save(application)} {options} {WAIT}")

    def deploy_recipe(self, recipe: str) -> None:
        self.quorate(f"recipe {recipe} | quorate deploy -f - {WAIT}")

    def install(self, host):
        type_on(host, "./prepare-host.sh; command -v quorate || dpkg -i quorate_*.deb")
        if self.is_on_old_release:
            type_on(host, "dpkg -i old/quorate_*.deb")
        if (SHARED / "redis").exists():
            type_on(host, "dpkg -i redis/*.deb; systemctl disable --now redis-server")
        type_on(host, "ufw allow 22,80,443/tcp")
        type_on(host, f"year/tunnel.sh {host}" if self.has_tunnel else "ufw allow from 10.61.2.0/24")
        # Debian enables the unit, but the site's hosts come with no unit enabled.
        type_on(host, "ufw --force enable; systemctl enable ufw")

    def write_start(self, command: str) -> str:
        return f"{AS_FROM_SHELL} quorate {command} {'--interface wg0' if self.has_tunnel else ''}"

    def start_node(self, host, command):
        type_on(host, self.write_start(command))

    def join(self, host):
        member = min(set(HOSTS) - {host})
        answer = await_true("there is a token", lambda: site("on", member, "quorate", "-o", "json", "join-token"))
        self.start_node(host, f"join {json.loads(answer)['token']}")

    def form_cluster(self) -> None:
        do_together(self.install, HOSTS)
        site("heal")
        self.start_node(1, "init")
        for host in HOSTS[1:]:
            self.join(host)
        await_true("all nodes vote", self.check_nodes)

    def set_receiver(self) -> None:
        receiver.listen()
        self.quorate(f"config put notify --secret -f - <<<'{receiver.SECRET}'")
        self.quorate("alerts --test")

    def set_repository(self) -> None:
        self.quorate(f"settings set backup.repository={BACKUPS}")

    def set_up(self):
        (SHARED / "backups").mkdir()
        (SHARED / "backup.env").write_text("RESTIC_PASSWORD=site\n")
        shutil.copytree(os.environ["QUORATE_REDIS_PACKAGES"], SHARED / "redis")
        if OLD_PACKAGES:
            shutil.copytree(OLD_PACKAGES, SHARED / "old")
        publish_names()
        self.form_cluster()
        self.quorate("config put db-password --secret -f - <<<site")
        self.quorate("config put redis-password --secret -f - <<<site")
        self.quorate("config put backup --secret -f backup.env")
        if not self.is_on_old_release:
            self.set_receiver()
        self.set_repository()
        type_on(1, PACK_PSQL)
        self.build_image()
        do_together(self.deploy_recipe, ["postgres", "redis", FRONT_RECIPE])
        do_together(self.deploy, APPLICATIONS)
        self.deploy_album()
        self.add_marks()

    def check_nodes(self):
        nodes = self.read_nodes()
        for host in HOSTS:
            node = nodes.get(host)
            if not (node and node["state"] == "alive" and node["voter"] and node["armed"]):
                raise Failure(f"{name_of(host)} is not ready: {node}")
        return True

    def check_whole(self):
        """Raises a Failure unless every node and instance is healthy and every standby has a copy."""
        for row in self.list("services"):
            members = (row.get("primary") or {}).get("members", [])
            if row["replicas"]["healthy"] < row["replicas"]["wanted"] or not all(member["ready"] for member in members):
                raise Failure(f"{row['name']} is not healthy: {row['replicas']} {members}")
        for row in self.list("state"):
            standbys = row.get("standbys", [])
            has_copy = any(standby["lag_ms"] is not None and not standby["trouble"] for standby in standbys)
            if row["service"] in DATA_OF.values() and not has_copy:
                raise Failure(f"{row['instance']} has no standby copy: {standbys}")
        return self.check_nodes()

    def use_standby_copies(self):
        """Starts each instance that waits for its data on its standby copy, and returns their services."""
        chosen = set()
        for row in self.list("state"):
            if row["service"] in DATA_OF.values() and row["waits"] and row.get("standbys", []) and not row.get("choice"):
                self.quorate(f"state {row['instance']} --use-copy {row['standbys'][0]['node']} --confirm {row['instance']}")
                chosen.add(row["service"])
        return chosen

    def list_data_left_behind(self) -> set[tuple[str, str]]:
        """Returns each record of data that were left behind, with its service."""
        rows = self.list("state")
        return {(row["service"], json.dumps(entry, sort_keys=True)) for row in rows for entry in row.get("displaced", [])}


def make_image(host: int, name: str, release: int, files: str = "busybox.tar") -> None:
    """The site has no registry, so the owner keeps each image in a file."""
    image = f"{name}:{release}"
    type_on(host, f"docker import -c 'ENV RELEASE={release}' {files} {image}; docker save {image} >{image}.tar")


def add_records(name: str, addresses: list[str]) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    opener.open("http://127.0.0.1:8055/add-a", json.dumps({"host": name, "addresses": addresses}).encode()).close()


def publish_names(applications: tuple[str, ...] = APPLICATIONS) -> None:
    """Gives each application an A record for every host, at the authority's name server and on the hosts."""
    addresses = [f"10.61.1.{host}" for host in HOSTS]
    lines = ["127.0.0.1 localhost\n"]
    for name in applications:
        add_records(f"{name}.example", addresses)
        lines += [f"{address} {name}.example\n" for address in addresses]
    (SHARED / "hosts").write_text("".join(lines))
