"""On three hosts, something dies at each stage of a clone's life. In the end, no host may have anything of those clones."""

import contextlib
import itertools
import time
from concurrent.futures import ThreadPoolExecutor

import scenes
from bed import Bed
from customers import Customers
from hosts import SHARED, Failure, await_true, say, site, type_on

# The two lengths have no common divisor, so no pair comes twice in 28 rounds.
STAGES = ("copying", "loading", "starting", "refreshing", "rehearsing", "proving", "deleting")
VICTIMS = ("node", "command", "host", "leader")
PID_FILE = SHARED / "command.pid"
# This lets a dump and a load last long enough for a death.
BALLAST = "create table if not exists ballast as select md5(number::text) from generate_series(1, 500000) number"


def list_ids(clone: str) -> set[str]:
    lines = site("on", 1, "docker", "ps", "--format", "{{.ID}} {{.Names}}").splitlines()
    return {line.split()[0] for line in lines if clone in line}


def has_reached(bed: Bed, stage: str, clone: str, earlier: set[str]) -> bool:
    if stage == "copying":
        return clone in bed.read_clones()
    if stage == "loading":
        return clone in site("on", 1, "sh", "-c", "for pid in $(pgrep -x postgres); do readlink /proc/$pid/cwd; done; true")
    if stage in ("refreshing", "deleting"):
        return not earlier <= list_ids(clone)
    return bool(list_ids(clone))


def prepare(bed: Bed, stage: str, number: int) -> tuple[str, str]:
    """Returns the name of the clone, and the command that takes it through the stage."""
    clone = f"shop-doomed{number:02}"
    if stage == "rehearsing":
        bed.commit_sql("select 1")
        return "shop-rehearsal", bed.write_release("--rehearse")
    if stage == "proving":
        return "shop-proof", "quorate backups shop --prove"
    if stage in ("refreshing", "deleting"):
        bed.demand(bed.write_clone(clone))
        return clone, bed.write_clone(clone, "--refresh") if stage == "refreshing" else f"quorate delete {clone} --yes"
    return clone, bed.write_clone(clone)


def kill_command(bed: Bed) -> None:
    bed.run(f'pid=$(<{PID_FILE.name}); [ "$(cat /proc/$pid/comm)" = quorate ] && kill -KILL "$pid"')


def strike(bed: Bed, victim: str, leader: int) -> None:
    if victim == "command":
        kill_command(bed)
    elif victim == "node":
        type_on(1, "systemctl kill --kill-whom=main --signal=KILL quorate")
    else:
        bed.owner.power_off(1 if victim == "host" else leader)
        bed.owner.end_faults()


def delete_if_left(bed: Bed, clone: str) -> bool:
    """A proof has to end by itself."""
    if clone not in bed.read_clones():
        return True
    if clone != "shop-proof":
        bed.run(f"quorate delete {clone} --yes")
    return False


def live_and_die(bed: Bed, number: int, stage: str, victim: str) -> None:
    began = time.time()
    leader = bed.owner.find_host("leader")
    if victim == "leader" and leader == 1:
        leader = 2
        bed.owner.quorate("raft transfer n2")
    clone, line = prepare(bed, stage, number)
    earlier = list_ids(clone)
    PID_FILE.unlink(missing_ok=True)
    with ThreadPoolExecutor() as pool:
        command = pool.submit(bed.run, f"echo $BASHPID >{PID_FILE.name}; exec {line}")

        def is_due() -> bool:
            has_failed = command.done() and (command.exception() or command.result().code)
            return bool(has_failed) or has_reached(bed, stage, clone, earlier)

        await_true(f"{clone} is {stage}", is_due, 120, 0.05)
        if command.done() and command.result().code:
            raise Failure(f"`{line}` has failed before any death: {command.result().text}")
        was_running = not command.done()
        strike(bed, victim, leader)
        await_true("all nodes are back", bed.owner.check_nodes)
        outcome = "no code"
        # A command ends with its host.
        with contextlib.suppress(Failure, ValueError):
            outcome = f"code {command.result().code}"
    bed.await_whole()
    await_true(f"{clone} is gone", lambda: delete_if_left(bed, clone), 180)
    when = "during" if was_running else "after"
    say(f"  {number:2} {stage}: the {victim} died {when} the command, which ended with {outcome}; {time.time() - began:.0f} s")


def run(bed: Bed, count: int = 20) -> None:
    # The guide waits for a standby copy of all data, and this project is tied to its host.
    bed.run("quorate delete notes --purge --yes --wait")
    bed.grow()
    bed.await_whole()
    bed.find_container("web").query(BALLAST)
    bed.demand("quorate backups shop --now")
    clones = {"shop-doomed", "shop-rehearsal", "shop-proof"}
    rounds = zip(range(1, count + 1), itertools.cycle(STAGES), itertools.cycle(VICTIMS))
    for number, stage, victim in rounds:
        try:
            live_and_die(bed, number, stage, victim)
        except Failure as failure:
            bed.report(f"{stage}, with a death of the {victim}: {failure}")
            bed.reset()
    bed.check_gone(*sorted(clones))
    say(f"  after {count} clones, {len(bed.list_traces(*clones))} traces are left on {len(bed.reader.hosts)} hosts")
    web = bed.find_container("web")
    emails = web.query("select email from orders")
    bed.expect(len(emails) == 3 and all("@customer" in email for email in emails), f"production has the orders {emails}")
    web.query("drop table ballast")
    # The requests that failed while the shop's host was off count against it until good ones outweigh them.
    with Customers():
        scenes.await_healthy(bed.reader)
