"""One host with the Django project `shop`, which has a database on `db`, and the stack `notes` with databases of its own."""

import contextlib
import json
import re
import shlex
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import scenes
from database.repository import Repository
from guides import take_step
from hosts import PATIENCE, SHARED, SHARED_ON_HOST, Failure, await_true, do_together, note, say, site, type_on
from listeners import OUTSIDE
from owner import WAIT
from reader import Reader

DEPLOY = f"quorate deploy - {WAIT}"
ARCHIVE = "release.tar"
# A clone's bridge and table are named by a digest, so any of them counts.
UNNAMED_TRACES = ("bridge br-5e", "table inet quorate_seal_", "table ip quorate_seal_", "table bridge quorate_seal_")
# The front keeps the certificate of any name that it no longer serves. It has none of a clone's data.
CERTIFICATES = re.compile(r"file /var/lib/quorate/node/(instances|standby)/front-issuer\.0/(certificates|\w)/certificates/")
# Two orders share an address, one has no coupon, and one has no items.
ORDERS = """truncate orders, marks; insert into orders (email, coupon, quantity) values
('ann@customer.example', 'spring', 2), ('ann@customer.example', null, 1), ('bob@customer.example', 'fall', 0)"""
SERVICE_KEYS = "x-quorate: {host: shop.example, on_clone: [python3, steps.py, scrub], on_proof: [python3, steps.py, check]}"


@dataclass(frozen=True)
class Result:
    code: int
    text: str
    seconds: float


@dataclass(frozen=True)
class Container:
    host: int
    details: dict[str, Any]

    @property
    def variables(self) -> dict[str, str]:
        return dict(line.partition("=")[::2] for line in self.details["Config"]["Env"])

    @property
    def network(self) -> dict[str, Any]:
        return next(iter(self.details["NetworkSettings"]["Networks"].values()))

    def run(self, *words: str, text: str = "") -> str:
        note(f"{self.details['Name']}$ {shlex.join(words)}")
        return site("on", self.host, "docker", "exec", "-i", self.details["Id"], *words, text=text)

    def read_json(self, *words: str) -> Any:
        return json.loads(self.run("python3", *words))

    def query(self, text: str) -> list[Any]:
        """Returns the first column of the last statement's rows."""
        return self.read_json("steps.py", "query", text)


class Bed:
    def __init__(self, reader: Reader) -> None:
        self.reader = reader
        self.owner = reader.owner
        self.finds: list[str] = []
        self.has_key = False
        self.repository = Repository("shop", reader.laptop)

    def report(self, find: str) -> None:
        self.finds.append(find)
        say(f"  WRONG {find}")

    def expect(self, is_true: object, find: str) -> None:
        if not is_true:
            self.report(find)

    def run(self, line: str, host: int = 1, seconds: int = PATIENCE + 30) -> Result:
        """Runs a line of the shell in the shared folder. The line may fail."""
        note(f"host {host}$ {line}")
        began = time.monotonic()
        shell = ["env", "-C", SHARED_ON_HOST, "bash", "-o", "pipefail", "-c", f"exec 2>&1; ({line}); printf '\\n%s' $?"]
        text, _, code = site("on", host, *shell, seconds=seconds).rpartition("\n")
        note(text)
        return Result(int(code), text, time.monotonic() - began)

    def demand(self, line: str, seconds: int = PATIENCE + 30) -> Result:
        result = self.run(line, seconds=seconds)
        if result.code:
            raise Failure(f"`{line}` ended with {result.code}: {result.text}")
        return result

    def set_up(self) -> None:
        reader, files = self.reader, self.repository.files
        folder = SHARED / "clones/app"
        files |= {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*.py")}
        files["settings.py"] = files["settings.py"].replace("shop.views", "shop.pages")
        files["compose.yaml"] = files["compose.yaml"].replace(" before_release: backup,", "")
        files["compose.yaml"] = files["compose.yaml"].replace("x-quorate: {host: shop.example}", SERVICE_KEYS)
        files["backup.env"] = "RESTIC_PASSWORD=site\n"
        self.repository.number = 1
        self.repository.commit()
        type_on(1, f"echo nameserver {OUTSIDE} >/etc/resolv.conf")
        reader.rent(1)
        reader.publish_names()
        for line in (
            "ssh n1 'cat >quorate.deb' <quorate_*.deb",
            "ssh n1 sudo apt install -y ./quorate.deb",
            "ssh n1 sudo quorate init --backup s3:https://s3.example.org/shop --env-file - <backup.env",
            "ssh n1 sudo quorate config put shop.env --secret -f - <.env",
        ):
            reader.type_line(line)
        recipes = [f"ssh n1 'quorate recipe {name} | sudo quorate deploy -f - --wait'" for name in ("postgres", "caddy")]
        do_together(reader.type_line, recipes)
        self.demand(self.write_release())
        await_true("the shop has its certificate", lambda: reader.laptop.run("curl -fsS https://shop.example/"))
        scenes.await_backups(reader)
        self.demand(f"quorate deploy -f clones/notes/compose.yaml {WAIT}")

    def reset(self) -> None:
        """Undoes what an earlier part may have left."""
        self.owner.end_faults()
        self.await_whole()
        for clone in self.read_clones():
            self.run(f"quorate delete {clone} --yes")
        await_true("no clone is left", lambda: not self.read_clones())
        self.find_container("web").query(ORDERS)

    def await_whole(self) -> None:
        """Waits until all nodes and the shop are well, and the shop is on host 1."""

        def is_whole() -> bool:
            nodes = self.owner.read_nodes()
            if not all(nodes[host]["state"] == "alive" for host in self.reader.hosts):
                raise Failure(str(nodes))
            self.reader.laptop.run("curl -fsS --max-time 5 https://shop.example/orders")
            if self.owner.find_host("shop") != 1:
                self.owner.quorate(f"migrate shop --to n1 {WAIT}")
                return False
            rows = [row for row in self.owner.list("services") if row["name"] in ("shop-web", "shop-worker")]
            return all(row["replicas"]["healthy"] for row in rows)

        await_true("the shop serves on host 1", is_whole)

    def install(self, program: str) -> None:
        shutil.copy(program, SHARED / "quorate.new")
        for host in sorted(self.reader.hosts):
            type_on(host, "install quorate.new /usr/bin/quorate; systemctl restart quorate")
        self.await_whole()

    def grow(self) -> None:
        if len(self.reader.hosts) == 1:
            for step in self.reader.open_page("grow").list_steps():
                take_step(self.reader, step)

    def write_release(self, options: str = "") -> str:
        """Packs the last commit, and returns the line that deploys it."""
        self.reader.laptop.run(f"git archive HEAD >{SHARED / ARCHIVE}")
        return f"{DEPLOY} {options} <{ARCHIVE}"

    def edit(self, name: str, old: str, new: str) -> None:
        files = self.repository.files
        if old not in files[name]:
            raise Failure(f"{name} does not have {old}")
        files[name] = files[name].replace(old, new)

    def commit_sql(self, *statements: str) -> None:
        self.repository.commit_migration(f"RunSQL({list(statements)!r})")

    @contextlib.contextmanager
    def branch(self) -> Iterator[None]:
        """The commits of this block are reverted at its end."""
        repository = self.repository
        files, number = dict(repository.files), repository.number
        try:
            yield
        finally:
            for name in repository.files.keys() - files.keys():
                (repository.computer.repository / name).unlink(missing_ok=True)
            repository.files, repository.number = files, number
            # Git refuses an empty commit.
            repository.files["reverted"] = str(time.time())
            repository.commit()

    def write_clone(self, name: str, options: str = "", original: str = "shop") -> str:
        return f"quorate deploy --name {name} --data-from {original} {options} {WAIT}"

    def read_clones(self) -> dict[str, dict[str, Any]]:
        return {clone["name"]: clone for clone in self.owner.ask("services").get("clones", [])}

    def list_containers(self, clone: str | None = None) -> list[Container]:
        """Lists the running containers of a clone, or those of no clone."""
        found = []
        for host in sorted(self.reader.hosts - self.owner.off):
            # A container may end between the two commands.
            said = site("on", host, "sh", "-c", "docker inspect $(docker ps -q) || true")
            found += [Container(host, details) for details in json.loads(said or "[]")]
        return [it for it in found if it.variables.get("QUORATE_CLONE") == clone and it.details["State"]["Running"]]

    def find_container(self, role: str, clone: str | None = None) -> Container:
        def find() -> Container | None:
            return next((it for it in self.list_containers(clone) if it.variables.get("ROLE") == role), None)

        return await_true(f"{clone or 'production'} has a container {role}", find, 120, 0.5)

    def list_traces(self, *clones: str) -> list[str]:
        """Lists what the cluster and its hosts have of these clones. Each line begins with its kind."""
        lines = [f"clone {name}" for name in self.read_clones()]
        for table in ("services", "configs"):
            lines += [f"{table[:-1]} {row['name']}" for row in self.owner.list(table)]
        traces = [line for line in lines if any(clone in line for clone in clones)]
        for host in sorted(self.reader.hosts):
            for line in site("on", host, f"{SHARED_ON_HOST}/clones/inventory.sh").splitlines():
                if CERTIFICATES.match(line):
                    continue
                if line.startswith(UNNAMED_TRACES) or any(clone in line for clone in clones):
                    traces.append(f"{line:.160} (host {host})")
        return traces

    def check_gone(self, *clones: str, seconds: float = 90) -> None:
        """These must have been the only clones."""

        def is_gone() -> bool:
            if traces := self.list_traces(*clones):
                raise Failure(f"{len(traces)} traces: {traces[:12]}")
            return True

        try:
            await_true(f"nothing is left of {', '.join(clones)}", is_gone, seconds)
        except Failure as failure:
            self.report(str(failure))

    def delete(self, *clones: str) -> None:
        for clone in clones:
            self.demand(f"quorate delete {clone} --yes")
        self.check_gone(*clones)
