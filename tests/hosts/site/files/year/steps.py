"""What happens to the site. A function with `@step` gets a Turn, and enters the deck once for each of its variants.

A step begins on a whole site, and may leave hosts off or cut off. It may lose no write unless it tells the Turn so.
It draws only from `turn.draw`, and names hosts by their role, so that a seed means the same wherever the services run.
"""

import contextlib
import json
import shlex
import time

from accounts import LONG_OUTAGE
from hosts import (
    HOSTS,
    SHARED,
    Failure,
    Snapshot,
    await_true,
    do_together,
    name_of,
    reboot_host,
    say,
    shut_down_host,
    type_on,
    wipe_disk,
)
from owner import DATA_OF, PSQL, WAIT
from project import ALBUM, ALBUM_FILE, ALBUM_HOST, APPLICATIONS
from turn import Turn
from witness import failed_requests, fetch, list_processes, read_proc

# A forecast ends with the start of a program, which then needs a while on a shared machine.
WARM_UP = 45
DECK = {}


def step(*variants):
    def add(function):
        for variant in variants:
            DECK[f"{function.__name__}:{variant}"] = lambda turn, variant=variant: function(turn, variant)
        if not variants:
            DECK[function.__name__] = function
        return function

    return add


@step(*APPLICATIONS)
def release(turn, application):
    turn.owner.project.releases[application] = turn.number
    if application == "shop":
        turn.owner.build_image()
    turn.owner.deploy(application)


@step()
def release_while_docker_pauses(turn):
    """Docker stops answering at a drawn moment of the release, which has to arrive all the same."""
    host = next(process.host for process in list_processes() if process.program == "shop")
    turn.owner.project.releases["shop"] = turn.number
    turn.owner.build_image()
    signal = "systemctl kill --kill-whom=main docker -s"
    pause = f"sleep {turn.draw.uniform(1, 4):.1f}; {signal} STOP; sleep 20; {signal} CONT"
    do_together(lambda act: act(), [lambda: type_on(host, pause), lambda: turn.owner.deploy("shop")])


@step()
def release_and_roll_back(turn):
    application = turn.draw.choice(APPLICATIONS)
    earlier = turn.owner.project.releases[application]
    release(turn, application)
    turn.witness.await_writes(application)
    turn.owner.quorate(f"rollback {application} {WAIT}")
    turn.owner.project.releases[application] = earlier


@step()
def set_variable_and_roll_back(turn):
    """The rollback brings the earlier image back, but not the token that was replaced since."""
    owner = turn.owner
    project = owner.project
    image = project.releases["shop"]
    earlier = owner.ask("versions", "shop")["current"]
    release(turn, "shop")
    turn.witness.await_writes("shop")
    project.token = f"token-{turn.number}"
    began = time.time()
    said = type_on(owner.choose_desk(), f"echo {project.token} | quorate config set-var shop TOKEN {WAIT}")
    turn.witness.await_writes("shop")
    if failed := sum(request.sent >= began for request in failed_requests):
        turn.report(f"setting a variable failed {failed} requests")
    said += owner.quorate(f"rollback shop --to {earlier} {WAIT}") + owner.quorate("versions shop -o json")
    project.releases["shop"] = image
    turn.witness.await_writes("shop")
    variables = [read_proc(process.pid, "environ").split() for process in list_processes() if process.program == "shop"]
    if not any(f"TOKEN={project.token}".encode() in words for words in variables):
        turn.report("after the rollback, the shop does not have today's token")
    if project.token in said:
        turn.report("a command has printed the token")


@step()
def restart_front(turn):
    turn.owner.quorate(f"restart front {WAIT}")


@step()
def release_wrong_tag(turn):
    """No host has the image, so the release has to fail and leave the last one as it is."""
    releases = turn.owner.project.releases
    earlier = releases["shop"]
    releases["shop"] = turn.number
    with contextlib.suppress(Failure):
        turn.owner.deploy("shop")
        turn.report("a release without its image was reported as done")
    releases["shop"] = earlier
    if ended := turn.processes_before - list_processes():
        turn.report(f"a release without its image ended {sorted(ended)}")


@step()
def release_crash(turn):
    """The new version has changed nothing in its volume, so the release has to go back by itself."""
    turn.owner.project.is_shop_crashing = True
    with contextlib.suppress(Failure):
        turn.owner.deploy("shop")
        turn.report("a release that crashes was reported as done")
    turn.owner.project.is_shop_crashing = False
    turn.witness.await_writes("shop")


@step()
def change_replicas(turn):
    project = turn.owner.project
    project.web_replicas = 3 if project.web_replicas == 2 else 2
    turn.owner.deploy("web")


@step()
def rename_volume(turn):
    turn.owner.project.volume = f"orders{turn.number}"
    turn.owner.deploy("shop")


@step()
def rename_and_restart_old_name(turn):
    owner = turn.owner
    old = owner.project.worker
    owner.project.worker = f"worker{turn.number}"
    owner.deploy("shop")
    # An old script may be refused, but must not bring the old worker back beside the new one.
    for verb in ("start", "restart"):
        with contextlib.suppress(Failure):
            owner.quorate(f"{verb} shop-{old} --wait --timeout 20s")
    turn.witness.await_writes("shop")
    owner.deploy("shop", "--prune")


@step()
def migrate_and_rename_album(turn: Turn) -> None:
    """Nothing waits for the migration, and the renamed server has only a folder of the host in common with the old one."""
    app = ALBUM_FILE["services"]["app"]
    folder = {"image": app["image"], "init": True, "volumes": ["./data:/data"]}
    mark = f"migrated-{turn.number}"
    migration = {**folder, "restart": "no", "command": f"sh -c 'sleep 8; echo {mark} >>/data/.migrations'"}
    file = {**ALBUM_FILE, "services": {"photos": {**folder, "command": app["command"]}, "migrate": migration}}
    type_on(ALBUM_HOST, f"cd {ALBUM}; echo {shlex.quote(json.dumps(file))} >next.yaml; quorate deploy -f next.yaml {WAIT}")

    def check(moment: str) -> None:
        runs = type_on(ALBUM_HOST, f"cat {ALBUM}/data/.migrations || true").split().count(mark)
        writers = len(type_on(ALBUM_HOST, "docker ps -q --filter volume=/data").split())
        if (runs, writers) != (1, 1):
            turn.report(f"after the {moment}, the migration has run {runs} times, and {writers} containers have the album")

    check("deploy")
    turn.owner.quorate(f"rollback album {WAIT}")
    check("rollback")


@step()
def move(turn):
    for service in turn.draw.sample(["shop", "notes", "front-issuer"], 2):
        turn.owner.quorate(f"migrate {service} {WAIT}")


@step("switchover", "restart")
def database(turn, verb):
    turn.owner.quorate(f"{verb} db {WAIT}")


@step("notes", "primary", "leader")
def reboot(turn, role):
    reboot_host(turn.owner.find_host(role))


@step()
def slow_reboot(turn):
    """A test host boots within seconds, which would hide a failed handover. This one stays off until the shop is back."""
    host = turn.owner.find_host("shop")
    turn.owner.off.add(host)
    shut_down_host(host)
    turn.witness.await_writes("web", "shop")


def foretell_failovers(owner, host):
    """Returns the seconds within which `what-if` expects each application back. A whole site has to fail these over."""
    instances = owner.ask("what-if", name_of(host))["loss"]["instances"]
    prefixes = {"shop": "shop", "web": ("web", "db")}
    return {
        name: max((row.get("back_in_ms", 0) for row in instances if row["slot"].startswith(prefix)), default=0) / 1000
        for name, prefix in prefixes.items()
    }


def await_failovers(turn, host):
    def has_left():
        return {"shop", "primary"} <= {process.program for process in list_processes() if process.host != host}

    turn.owner.await_lost(host)
    await_true(f"the shop and the primary run without host {host}", has_left)
    turn.witness.await_writes("web", "shop")


@step("shop", "primary", "leader")
def death(turn, role):
    host = turn.strike(role)
    turn.allow_start_on_copy(host, "shop")
    promises = foretell_failovers(turn.owner, host)
    turn.owner.power_off(host)
    died = time.time()
    await_failovers(turn, host)
    for name, promised in promises.items():
        took = turn.witness.list_writes(name, died)[0].acknowledged - died
        line = f"`what-if` expected {name} back in {promised:.0f} s, and it took {took:.0f} s"
        if took > promised + WARM_UP:
            turn.report(line)
        else:
            say(f"  {line}")


@step()
def death_under_hold(turn):
    """A held service does not fail over, so it loses nothing."""
    owner = turn.owner
    host = turn.strike("shop")
    failover_time = foretell_failovers(owner, host)["shop"]
    owner.quorate("hold shop-web --for 1h --reason maintenance")
    try:
        turn.witness.await_writes("shop", count=2)
        owner.power_off(host)
        owner.await_lost(host)
        overdue = time.time() + failover_time
        await_true("a failover is overdue", lambda: time.time() > overdue or owner.find_host("shop") != host)
        owner.power_on(host)
        await_true("all nodes are back", owner.check_nodes)
    finally:
        owner.quorate("unhold shop-web")


@step("shop", "primary")
def cut(turn, role):
    host = turn.strike(role)
    turn.allow_start_on_copy(host, "shop")
    turn.owner.cut(host)
    await_failovers(turn, host)


def await_outage(turn: Turn, application: str, seconds: float = LONG_OUTAGE + 5) -> None:
    def has_lasted() -> bool:
        return any(end - start > seconds for start, end in turn.witness.list_outages(application, turn.began))

    await_true(f"{application} has failed for {seconds} s", has_lasted)


@step()
def power_cut(turn: Turn) -> None:
    turn.struck.update(HOSTS)
    do_together(turn.owner.power_off, HOSTS)
    await_outage(turn, "web", 35)


@step()
def crash_loop(turn: Turn) -> None:
    switch = SHARED / "notes-crash"
    switch.touch()
    try:
        type_on(turn.owner.find_host("notes"), "pkill -KILL -f '^busybox httpd -r notes '")
        await_outage(turn, "notes")
    finally:
        switch.unlink()


@step()
def broken_query(turn: Turn) -> None:
    """Every request fails, while the program runs and passes its health check."""
    type_on(1, f"{PSQL} -c 'alter table visits rename key to renamed'")
    try:
        await_outage(turn, "web")
    finally:
        type_on(1, f"{PSQL} -c 'alter table visits rename renamed to key'")


@step()
def cut_all(turn):
    """The private network is gone until the leases have run out, and somebody has to be told."""
    turn.struck.update(HOSTS)
    turn.owner.cut(*HOSTS)
    await_true("the primary steps down", lambda: all(process.program != "primary" for process in list_processes()))
    await_outage(turn, "web")


def go_back(turn: Turn, command: str) -> None:
    """The shop returns to a backup that it has just made, and has to give up a later write with its row."""
    turn.witness.await_writes("shop", count=2)
    mistake = turn.witness.writes["shop"][-1]
    rows = f"{PSQL} -d shop -c \"select key from orders where key = '{mistake.key}'\""
    await_true("the write has its row", lambda: type_on(1, rows))
    turn.owner.quorate(f"{command} --confirm shop {WAIT}")
    turn.known_losses.add(DATA_OF["shop"])
    if mistake.key in await_true("the shop answers", lambda: fetch(1, "shop")).keys or type_on(1, rows):
        turn.report("the restored shop has a write that came after its backup")


@step()
def restore(turn):
    turn.allow_loss("shop", time.time())
    turn.owner.quorate("backups shop --now")
    go_back(turn, "state shop --restore latest")


@step()
def undo_migration(turn: Turn) -> None:
    """The judge finds out whether the column is back with its values."""
    project = turn.owner.project
    earlier = project.releases["shop"]
    began = time.time()
    project.migration = "alter table orders drop column noted"
    try:
        release(turn, "shop")
    finally:
        project.migration = None
    if type_on(1, f"{PSQL} -d shop -c 'table orders limit 1'").count("|"):
        turn.report("the migration has not dropped its column")
    turn.allow_loss("shop", began)
    go_back(turn, "rollback shop --with-data")
    project.releases["shop"] = earlier


@step()
def rotate_password(turn: Turn) -> None:
    """The judge finds out whether the shop can log in afterwards."""

    def read_addresses() -> set[bytes]:
        variables = [read_proc(process.pid, "environ") for process in list_processes() if process.program == "shop"]
        return {word for words in variables for word in words.split() if word.startswith(b"DATABASE_URL=")}

    before = read_addresses()
    turn.owner.quorate(f"restart shop --new-password {WAIT}")
    turn.witness.await_writes("shop")
    after = read_addresses()
    if not after or after & before:
        turn.report("after the rotation, the shop has no new password")
    if failed := sum(request.sent >= turn.began for request in failed_requests):
        turn.report(f"the rotation failed {failed} requests")


@step()
def restore_database(turn: Turn) -> None:
    owner = turn.owner
    began = time.time()
    owner.quorate("backups db --now")
    fetch(1, "web", "mistake")
    owner.quorate(f"state db --restore latest --confirm db {WAIT}")
    ended = time.time()
    turn.may_lose["web"] = lambda write: began <= write.acknowledged <= ended
    turn.may_lose_silently.add("web")
    if "mistake" in await_true("the application answers", lambda: fetch(1, "web")).keys:
        turn.report("the restored database has a row that came after its backup")


def recover_from_copies(turn):
    """Waits until the applications with a state folder run again, and gives those that wait their standby copy."""
    since = time.time()

    def are_served():
        turn.known_losses |= turn.owner.use_standby_copies()
        return turn.owner.check_whole() and all(turn.witness.list_writes(name, since) for name in APPLICATIONS)

    await_true("all applications run again", are_served)


@step()
def replace_host(turn):
    """A host dies for good, and an empty one takes its name and addresses."""
    owner = turn.owner
    host = turn.strike(turn.draw.choice(["shop", "notes", "primary", "standby"]))
    turn.allow_start_on_copy(host, "shop", "notes")
    owner.power_off(host)
    wipe_disk(host)
    owner.await_lost(host)
    owner.quorate(f"attest {name_of(host)} --dead --reason replaced")
    await_failovers(turn, host)
    turn.known_losses |= owner.use_standby_copies()
    owner.power_on(host)
    owner.install(host)
    owner.join(host)
    if host == ALBUM_HOST:
        owner.restore_album()


@step()
def revert_host(turn):
    """The host of the notes returns to a snapshot that is older than their standby copy."""
    owner = turn.owner
    host = turn.strike("notes")
    snapshot = Snapshot(host)
    taken = time.time()
    await_true("the site is whole after the snapshot", owner.check_whole)
    turn.witness.await_writes("notes", count=2)
    owner.await_copy("notes")
    turn.allow_start_on_copy(host, "shop", "notes")
    if owner.read_copy_time("shop") < taken:
        turn.may_lose_silently.add("shop")
    owner.power_off(host)
    snapshot.revert()
    owner.await_lost(host)
    turn.witness.await_writes("web")
    owner.power_on(host)
    await_true("all nodes are back", owner.check_nodes)
    recover_from_copies(turn)
