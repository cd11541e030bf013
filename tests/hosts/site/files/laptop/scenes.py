"""What happens between a guide's commands: servers are rented or die, and the reader waits. A page names these in comments."""

import os
import subprocess

from hosts import HOSTS, SHARED, SHARED_ON_HOST, Failure, await_true, do_together, host_of, type_on
from page import File
from reader import Reader

WIKI = "/srv/wiki/compose.yaml"
SYNCHRONOUS = "a failover keeps every write that 1 replica has confirmed"


def begin_with_one_server(reader: Reader) -> None:
    reader.rent(1)
    reader.publish_names()
    reader.laptop.commit({})


def rent_two_servers(reader: Reader) -> None:
    do_together(reader.rent, (2, 3))


def cut_power_of_first_server(reader: Reader) -> None:
    assert reader.owner.find_host("shop") == 1, "the application has left the first host, whose death would prove nothing"
    reader.messages.clear()
    reader.owner.power_off(1)
    reader.hosts.remove(1)
    reader.publish_names()


def replace_first_server(reader: Reader) -> None:
    reader.rent(1)


def lose_all_servers(reader: Reader) -> None:
    assert reader.hosts == {1}, f"the hosts are {reader.hosts}"
    reader.rent(1)


def run_wiki_under_compose(reader: Reader) -> None:
    compose = f"docker compose -f {WIKI}"
    type_on(1, f"{compose} up -d; {compose} exec -T web sh -c 'echo We open at nine. >/pages/index.html'")


def begin_with_last_release(reader: Reader) -> None:
    checkout = reader.folder.parent.parent
    program = subprocess.check_output([checkout / "tests/parts/released.sh", "--built"], text=True).strip()
    pack = [checkout / "packaging/package.sh", SHARED / "released", program]
    subprocess.run(pack, env=os.environ | {"DPKG_DEB_COMPRESSOR_LEVEL": "0", "GZIP": "-1"}, check=True, capture_output=True)
    do_together(reader.rent, HOSTS)
    reader.publish_names()
    for host in HOSTS:
        reader.type_line(f"ssh n{host} sudo dpkg -i {SHARED_ON_HOST}/released/quorate_*.deb")
        reader.type_line(f"ssh n{host} sudo quorate {'init' if host == 1 else 'join TOKEN'} --address 10.61.2.{host}")
    await_true("all nodes vote", reader.owner.check_nodes)
    for step in reader.open_page("compose").list_steps():
        if isinstance(step, File):
            reader.save_file(step)
    run_wiki_under_compose(reader)
    type_on(1, f"docker compose -f {WIKI} down; sed -i 's/copies:/host: wiki.example, &/' {WIKI}")
    reader.owner.quorate(f"deploy -f {WIKI} --wait")
    reader.owner.quorate("config put db-password --secret -f - <<<site")
    for recipe in ("postgres", "caddy"):
        reader.type_line(f"ssh n1 'quorate recipe {recipe} | sudo quorate deploy -f - --wait'")
    await_true("the wiki has its certificate", lambda: reader.laptop.run("curl -fsS https://wiki.example/"))
    await_copies(reader)
    await_true("any node may die", lambda: reader.owner.ask("status")["tolerance"]["any_node_may_die"])
    choose_leader(reader, 1)


def choose_leader(reader: Reader, host: int) -> None:
    """Any node may win an election, and the page shows one of them."""
    if reader.owner.find_host("leader") != host:
        reader.owner.quorate(f"raft transfer n{host}")
    await_healthy(reader)


def await_upgraded(reader: Reader, node: str) -> None:
    is_new = "test /proc/$(systemctl show -P MainPID quorate)/exe -ef /usr/bin/quorate; systemctl is-active quorate"
    await_true(f"{node} runs the new program", lambda: type_on(host_of(node), is_new))
    await_true("all nodes vote", reader.owner.check_nodes)
    choose_leader(reader, 2 if node == "n1" else 1)


def await_healthy(reader: Reader) -> None:
    def is_healthy() -> bool:
        status = reader.owner.ask("status")
        if status["verdict"]["word"] != "healthy":
            raise Failure(f"{status['verdict']}: {status['problems']}")
        return True

    await_true("the verdict is healthy", is_healthy, 120)


def await_backups(reader: Reader) -> None:
    def are_covered() -> bool:
        backups = reader.owner.ask("backups")
        statuses = [item["backup"]["status"] for item in backups["data"]]
        # There are at least the database, the uploads and the certificates.
        if len(statuses) < 3 or set(statuses) != {"covered"} or not backups["cluster"]["stored_at"]:
            raise Failure(str(backups))
        return True

    await_true("all data have a backup", are_covered, 120)
    await_healthy(reader)


def await_copies(reader: Reader) -> None:
    """With two hosts, this also settles which of them has the copies."""

    def are_copied() -> bool:
        rows = [row for row in reader.owner.list("state") if row["service"] != "db"]
        return all(any(standby.get("taken_at") for standby in row.get("standbys", [])) for row in rows)

    await_true("all folders have a standby copy", are_copied)


def await_three_servers(reader: Reader) -> None:
    def has_grown() -> bool:
        reader.owner.check_whole()
        why = reader.owner.quorate("why db")
        if SYNCHRONOUS not in " ".join(why.split()):
            raise Failure(why)
        return reader.owner.ask("status")["tolerance"]["any_node_may_die"]

    reader.publish_names()
    await_true("the replicas, the copies and the fronts have followed", has_grown)
    await_healthy(reader)


def await_failover(reader: Reader) -> None:
    def has_settled() -> bool:
        alerts = reader.owner.list("alerts")
        replicas = [row["replicas"] for row in reader.owner.list("services") if row["name"].endswith("-web")]
        if any("-web" in alert["key"] for alert in alerts) or not all(row["healthy"] for row in replicas):
            raise Failure(f"{alerts} {replicas}")
        return True

    await_true("the shop answers", lambda: reader.laptop.run("curl -fsS https://shop.example/"))
    await_copies(reader)
    await_true("all applications are healthy", has_settled)


def await_www(reader: Reader) -> None:
    await_true("www has its certificate", lambda: reader.laptop.run("curl -sSI https://www.wiki.example/"))


def await_preview(reader: Reader) -> None:
    await_true("the clone has its certificate", lambda: reader.laptop.run("curl -sSI https://shop-pr12.shop.example/"))


def await_database(reader: Reader) -> None:
    await_true("the database is up", lambda: reader.owner.quorate("exec db -- psql -c 'select 1'"))


def read_message(reader: Reader, *words: str) -> str:
    """Returns the first notification whose title has all these words."""

    def find() -> str:
        for message in reader.messages:
            if all(word in message.partition("\n")[0] for word in words):
                return message
        raise Failure(str(reader.messages))

    return await_true(f"a notification has {words}", find)
