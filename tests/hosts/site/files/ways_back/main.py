#!/usr/bin/python3
"""Takes drawn ways back on one site, and holds the records that each gives against its plan: main.py SEED COUNT|WAY,..

It runs on the client's network, with ../year in PYTHONPATH. The number after a way is that of the hosts that are left.
"""

import json
import random
import sys
import time
from datetime import UTC, datetime

from cluster import RESTORE, WITH_DATA, Cluster
from hosts import HOSTS, Failure, await_true, do_together, host_of, name_of, say, type_on
from owner import WAIT
from records import PLACES, Plan, Writer, read_promise
from witness import fetch

# The cluster shrinks within each row, because growing takes the longest.
ROWS = [
    ["rollback:3", "restore:3", "use_copy:3", "restore:2", "rollback:2", "rebuild:1", "restore:1"],
    ["restore:3", "use_copy:2", "restore:2", "recover:1", "rollback:1", "rebuild:2"],
    ["rollback:3", "recover:1", "restore:1", "rebuild:3", "use_copy:3", "use_copy:2", "rebuild:1"],
]


class Trial:
    def __init__(self, seed: int) -> None:
        self.draw = random.Random(seed)
        self.cluster = Cluster()
        self.cluster.set_up()
        self.cluster.await_three_hosts()
        self.writers = [Writer(name, self.cluster.list_hosts) for name in PLACES]
        self.shop_mark = 0
        # The host with the data of each service, before the way that is being taken.
        self.homes: dict[str, int] = {}
        self.finds: list[str] = []

    def report(self, find: str) -> None:
        self.finds.append(find)
        say(f"  WRONG {find}")

    def await_records(self) -> None:
        do_together(Writer.await_records, self.writers)

    def pause(self) -> None:
        """A record that is written during a way back could belong to the data before it or after it."""
        do_together(Writer.pause, self.writers)

    def back_up_all(self) -> None:
        do_together(self.cluster.back_up, WITH_DATA)
        self.await_records()

    def accept(self, plan: Plan) -> None:
        for writer in self.writers:
            writer.promise = read_promise(plan, writer.application) or writer.promise

    def read_plan(self, line: str) -> Plan:
        said = type_on(self.cluster.choose_desk(), f"quorate -o json {line} 2>plan.log || cat plan.log")
        try:
            return json.JSONDecoder().raw_decode(said)[0]["way_back"]
        except (ValueError, KeyError) as error:
            raise Failure(f"`{line}` gave no plan: {said}") from error

    def choose_data(self, name: str, choice: str) -> None:
        say(f"  quorate state {name} {choice}")
        self.accept(await_true("there is a plan", lambda: self.read_plan(f"state {name} {choice} --dry-run"), 60))
        self.cluster.quorate(f"state {name} {choice} --confirm {name} {WAIT}")

    def shrink(self, count: int, victim: str) -> None:
        """Loses the host with the data of the victim, if the cluster has one host too many."""
        if len(self.cluster.list_hosts()) == count:
            return
        self.back_up_all()
        self.pause()
        hosts = [host_of(self.cluster.find_data(victim)["node"])]
        self.cluster.destroy(hosts)
        self.cluster.await_lost(hosts[0])
        self.cluster.give_up(hosts)
        self.bring_back(hosts)

    def bring_back(self, lost: list[int]) -> None:
        for name in ("shop", "album"):
            service = f"{name}.stack"
            if self.homes[service] not in lost:
                continue
            if name == "shop" and (standbys := self.cluster.list_standbys(service)):
                self.choose_data(name, f"--use-copy {name_of(standbys[0])}")
            else:
                self.choose_data(name, "--restore latest")
        # The issuer of certificates fails over by itself.
        await_true("the issuer runs", lambda: not self.cluster.find_data("front-issuer")["waits"], 60)

    def rollback(self, _count: int) -> None:
        cluster = self.cluster
        earlier = cluster.ask("versions", "shop")["current"]
        cluster.release_shop(max(cluster.marks.values()) + 1, renames_volume=self.draw.random() < 0.6)
        self.await_records()
        line = f"rollback shop --to {earlier}"
        plan = self.read_plan(f"{line} --dry-run")
        self.accept(plan)
        self.shop_mark = cluster.marks[next(entry["release"] for entry in plan["runs"] if entry["release"])]
        cluster.quorate(f"{line} {WAIT}")
        cluster.marks[cluster.ask("versions", "shop")["current"]] = self.shop_mark
        self.await_records()

    def restore(self, count: int) -> None:
        if len(self.cluster.list_hosts()) > count:
            self.shrink(count, "album.stack")
            return
        name = self.draw.choice(["shop", "album", "db"])
        first = self.cluster.back_up(name)
        self.await_records()
        between = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        self.await_records()
        self.cluster.back_up(name)
        self.await_records()
        self.pause()
        part = self.draw.choice(["", " --volume tags", " --volume ./data"]) if name == "album" else ""
        self.choose_data(name, f"--restore {self.draw.choice(['latest', first, between])}{part}")

    def use_copy(self, count: int) -> None:
        cluster = self.cluster
        cluster.await_copy("shop")
        if len(cluster.list_hosts()) > count:
            self.shrink(count, "shop.stack")
            return
        # A move to the third host leaves an older copy behind.
        home = self.homes["shop.stack"]
        third = min(set(HOSTS) - {home, *cluster.list_standbys("shop.stack")})
        cluster.quorate(f"migrate shop --to {name_of(third)} {WAIT}")
        self.await_records()
        self.pause()
        self.choose_data("shop", f"--use-copy {name_of(home)}")

    def recover(self, _count: int) -> None:
        cluster = self.cluster
        self.back_up_all()
        cluster.await_copy("shop")
        hosts = cluster.list_hosts()
        voters = [host for host, row in cluster.read_nodes().items() if row["voter"]]
        survivor = self.draw.choice([host for host in hosts if [host] != voters])
        lost = [host for host in hosts if host != survivor]
        self.pause()
        cluster.destroy(lost)
        line = f"raft recover --survivors {name_of(survivor)}"
        plan = await_true("there is a plan", lambda: self.read_plan(line), 60)
        cluster.quorate(f"{line} --confirm quorate --reason burnt")
        for entry in plan["data"]:
            if entry["source"] == "newest" and entry["node"] and host_of(entry["node"]) in lost:
                self.report(f"the plan promises the newest data of a lost host: {entry}")
        cluster.give_up(lost)
        self.choose_data("db", "--restore latest")
        self.bring_back(lost)

    def rebuild(self, count: int) -> None:
        """Uses only the commands of the guide to backups."""
        cluster = self.cluster
        self.back_up_all()
        cluster.await_snapshot()
        self.pause()
        cluster.destroy(cluster.list_hosts())
        first = self.draw.choice(HOSTS)
        cluster.rent([first])
        type_on(first, "docker load -i ledger:0.tar")
        self.accept(self.read_plan(f"{RESTORE} --dry-run"))
        cluster.start_node(first, f"{RESTORE} --confirm quorate")
        cluster.grow(count)
        cluster.quorate(f"uncordon {name_of(first)}")

    def take(self, way: str) -> None:
        kind, _, left = way.partition(":")
        count = int(left)
        needed = max(count, 2) if kind == "recover" else count
        if len(self.cluster.list_hosts()) < needed:
            self.cluster.grow(needed)
            if needed == 3:
                self.cluster.await_three_hosts()
        self.await_records()
        self.homes = {row["service"]: host_of(row["node"]) for row in self.cluster.list("state") if row["node"]}
        getattr(self, kind)(count)
        if len(self.cluster.list_hosts()) != count:
            raise Failure(f"{way} cannot follow the way before it: the hosts {self.cluster.list_hosts()} are left")
        self.judge()

    def judge(self) -> None:
        for writer in self.writers:
            for find in writer.judge():
                self.report(find)
        say("  " + "; ".join(writer.describe() for writer in self.writers))
        for host in self.cluster.list_hosts():
            page = await_true(f"host {host} serves the shop", lambda host=host: fetch(host, "shop"))
            if page.release != self.shop_mark:
                self.report(f"the shop serves {page.release}, and the plan named {self.shop_mark}")
        for row in self.cluster.list("state"):
            if row.get("displaced"):
                self.cluster.quorate(f"state {row['instance']} --keep --confirm {row['instance']}")
        for writer in self.writers:
            writer.resume()
        self.await_records()


def draw_ways(seed: int, count: int) -> list[str]:
    draw = random.Random(seed)
    ways: list[str] = []
    while len(ways) < count:
        ways += [way for row in draw.sample(ROWS, len(ROWS)) for way in row]
    return ways[:count]


def print_diagnosis(cluster: Cluster) -> None:
    for command in ["status", "state", "why db", "events | tail -n 30"]:
        print(f"$ quorate {command}", type_on(cluster.choose_desk(), f"timeout 15 quorate {command} || true"), sep="\n")


def main() -> None:
    seed = int(sys.argv[1])
    ways = draw_ways(seed, int(sys.argv[2])) if sys.argv[2].isdigit() else sys.argv[2].split(",")
    say(f"seed {seed}: {','.join(ways)}")
    trial = Trial(seed)
    try:
        for number, way in enumerate(ways, 1):
            began = time.time()
            say(f"way {number}: {way}")
            trial.take(way)
            say(f"  {time.time() - began:.0f} s")
        trial.cluster.grow(3)
        trial.cluster.await_three_hosts()
        trial.judge()
    except Failure:
        print_diagnosis(trial.cluster)
        raise
    say(f"seed {seed}: {len(ways)} ways back, and three healthy hosts at the end; {len(trial.finds)} finds")
    sys.exit(1 if trial.finds else 0)


if __name__ == "__main__":
    main()
