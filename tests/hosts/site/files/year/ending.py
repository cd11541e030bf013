"""The end of the year: all hosts are lost, and fresh ones get everything back from the cluster's repository."""

import difflib
import hashlib
import json
import socket
import time

from accounts import close_accounts
from graphs import compare_graphs
from hosts import HOSTS, SHARED, SHARED_ON_HOST, Failure, await_true, do_together, host_of, reboot_host, say, type_on, wipe_disk
from morning import hold
from owner import PSQL, REDIS, Owner
from project import ALBUM, ALBUM_HOST, APPLICATIONS, BACKUPS
from turn import Turn
from witness import TRUST, fetch, list_processes

MOST_COMMANDS = 5
INSTANCES = "/var/lib/quorate/node/instances"
# The paths that must come back, in each instance's folder. Caddy rewrites its other files when it starts.
FOLDERS = {
    "shop.stack": "volumes/*",
    "album.stack": "volumes/*",
    "notes": "data/*",
    "front-issuer": "certificates/{acme,certificates}",
}
WITH_DATA = ("shop", "album", "notes", "front-issuer", "db", "redis")

Contents = dict[str, list[str]]


def read_tree(host: int, folder: str, paths: str) -> str:
    return type_on(host, rf"cd {folder}; find {paths} -printf '%p %y %m %U:%G %l\n' -type f -exec sha256sum {{}} \;")


def read_certificate(host: int, application: str) -> str:
    try:
        with socket.create_connection((f"10.61.1.{host}", 443), timeout=4) as plain:
            with TRUST.wrap_socket(plain, server_hostname=f"{application}.example") as stream:
                return hashlib.sha256(stream.getpeercert(binary_form=True)).hexdigest()
    except OSError as error:
        raise Failure(f"host {host} has no certificate for {application}: {error}") from error


def read_secret() -> str:
    for process in list_processes():
        if process.program == "web":
            return type_on(process.host, "cat /proc/$(pgrep -of '^/usr/bin/python3 app.py')/cwd/db-password")
    raise Failure("no host runs web")


def read_contents(owner: Owner) -> Contents:
    found = {
        "the table visits": type_on(1, f"{PSQL} -c 'table visits'"),
        "the rows of the shop": "\n".join(map(str, owner.read_orders().items())),
        "the list in Redis": type_on(1, f"{REDIS} lrange marks 0 -1"),
        "./data of album": read_tree(ALBUM_HOST, ALBUM, "data"),
        "the secret of web": read_secret(),
    }
    homes = {row["service"]: row["node"] for row in owner.list("state")}
    for service, paths in FOLDERS.items():
        found[f"the folder of {service}"] = read_tree(host_of(homes[service]), f"{INSTANCES}/{service}.0", paths)
    for name in APPLICATIONS:
        for host in HOSTS:
            found[f"the certificate of {name} on host {host}"] = read_certificate(host, name)
            found[f"the page of {name} on host {host}"] = "\n".join(fetch(host, name).keys)
    return {what: sorted(text.strip().splitlines()) for what, text in found.items()}


def await_contents(owner: Owner) -> Contents:
    await_true("the site is whole", owner.check_whole)
    return await_true("all data can be read", lambda: read_contents(owner), 90)


def compare_contents(turn: Turn, saved: Contents, when: str) -> None:
    found = await_contents(turn.owner)
    for what, lines in saved.items():
        if not lines:
            turn.report(f"{what} was empty at its last backup, so it proves nothing")
        elif found[what] != lines:
            difference = list(difflib.unified_diff(lines, found[what], "at the backup", when, n=0, lineterm=""))
            turn.report("\n".join([f"{what} differs {when}:", *difference[:30]]))
    say(f"  {sum(found[what] == saved[what] for what in saved)} of {len(saved)} contents equal their last backup {when}")


def back_up_all(turn: Turn) -> Contents:
    """Returns what the backups have. No visitor may write meanwhile."""
    owner = turn.owner
    began = time.time()
    owner.add_marks()
    owner.await_orders(await_true("the shop answers", lambda: fetch(1, "shop")).keys)
    # A changed configuration makes a snapshot of the cluster due.
    owner.quorate(f"config put mark -f - <<<{began}")
    do_together(owner.quorate, [f"backups {name} --now" for name in WITH_DATA])

    def has_snapshot() -> bool:
        cluster = owner.ask("backups")["cluster"]
        if cluster["failure"] or (cluster["stored_at"] or 0) < began * 1000:
            raise Failure(str(cluster))
        return True

    await_true("the cluster has a new snapshot", has_snapshot)
    say(owner.quorate("backups"))
    for item in owner.ask("backups")["data"]:
        if item["backup"]["status"] != "covered":
            turn.report(f"no backup covers {item}")
    return await_contents(owner)


def check_status(owner: Owner, problem: str | None = None) -> bool:
    """Raises a Failure unless the status has this kind of problem, or is healthy if none is named."""
    status = owner.ask("status")
    kinds = [row["kind"] for row in status["problems"]]
    if problem in kinds if problem else status["verdict"]["word"] == "healthy":
        return True
    raise Failure(f"{status['verdict']}: {status['problems']}")


def rebuild(turn: Turn, images: list[str]) -> None:
    owner = turn.owner
    init = f"init --restore {BACKUPS} --env-file {SHARED_ON_HOST}/backup.env --confirm quorate -o json"
    commands = [f"docker load -i {image}.tar" for image in images] + [f"{owner.write_start(init)} >rebuild.json"]
    for command in commands:
        say(f"  host 1$ {command}")
        say(type_on(1, command))
    say(f"  that makes {len(commands)} commands beside installing and joining")
    if len(commands) > MOST_COMMANDS:
        turn.report(f"the rebuild took more than {MOST_COMMANDS} commands")
    answer = json.loads((SHARED / "rebuild.json").read_text())
    if answer["rebuild"]["awaited_hosts"] != len(HOSTS) - 1 or answer["rebuild"]["missing_assets"]:
        turn.report(f"`init --restore` answered {answer['rebuild']}")
    await_true("the status says that hosts are awaited", lambda: check_status(owner, "awaited_hosts"), 30)
    say(owner.quorate("status"))
    for host in HOSTS[1:]:
        type_on(host, owner.write_start(f"join {answer['token']}"))


def lose_all_hosts(turn: Turn) -> None:
    owner = turn.owner
    turn.struck.update(HOSTS)
    turn.has_paused_visitors = True
    with turn.witness.pause_writes():
        saved = back_up_all(turn)
        # The owner keeps only those images that Quorate has named beforehand.
        images = [need["name"] for need in owner.ask("backups")["outside_needs"] if need["kind"] == "image"]
        do_together(owner.power_off, HOSTS)
        turn.began = time.time()
        do_together(wipe_disk, HOSTS)
        owner.end_faults()
        do_together(owner.install, HOSTS)
        rebuild(turn, images)
        compare_contents(turn, saved, "after the rebuild")
        await_true("the verdict is healthy", lambda: check_status(owner), 90)
        say(f"  the site is healthy {time.time() - turn.began:.0f} s after the loss")


def back_up_and_reboot_all(turn: Turn) -> None:
    turn.struck.update(HOSTS)
    turn.has_paused_visitors = True
    with turn.witness.pause_writes():
        saved = back_up_all(turn)
        turn.began = time.time()
        do_together(reboot_host, HOSTS)
        compare_contents(turn, saved, "after the reboot")


ENDING = {step.__name__: step for step in (close_accounts, compare_graphs, hold, lose_all_hosts, back_up_and_reboot_all)}
