"""What happens to the two projects. Each part begins and ends with both of them healthy."""

import re
import shlex
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

import scenes
from bed import Bed, Moment, Project
from ending import check_status
from hosts import HOSTS, Failure, await_true, say, type_on
from owner import WAIT

# What a restore does about the code. Each kind but `plain` follows a release with a migration.
KINDS = ("plain", "with_release", "plain", "then_step")
BALLAST_MEGABYTES = 60
# A migration has its table to itself for a moment, which can be long on a busy machine.
LONGEST_LOCK_WAIT = 1.0
STALL_SECONDS = 30
LOCK_WAITS = r"""select coalesce(max(extract(epoch from clock_timestamp() - waitstart)), 0) from pg_locks join pg_stat_activity
using (pid) where not granted and query ~* '^(select|insert|update) .*shop_upload' \watch i=0.2 c=10"""


def ask_server(bed: Bed, query: str) -> str:
    return bed.owner.quorate(f"exec db -- psql -At <<<{shlex.quote(query)}").strip()


def keep_data(bed: Bed) -> None:
    bed.owner.quorate("state shop --keep --confirm shop")
    scenes.await_healthy(bed.reader)


def restores(bed: Bed, count: str = "20") -> None:
    shop = bed.shop
    since = time.time()
    for number in range(int(count)):
        kind = KINDS[number % len(KINDS)]
        say(f"restore {number + 1}: {kind}")
        before = shop.uploader.audit()
        backup = re.findall(r"backup ([0-9a-f]{8})", bed.owner.quorate("backups shop --now"))[0]
        moment = Moment(before, time.time())
        if kind != "plain":
            shop.repository.add_column()
            shop.release()
        shop.uploader.await_uploads()
        began = time.time()
        restore = f"state shop --restore {backup} --confirm shop"
        if kind == "then_step":
            # This code cannot become healthy before its migration has run again.
            bed.owner.quorate(restore)
            await_true("the status names the missing step", lambda: check_status(bed.owner, "step_mismatch"))
            bed.owner.quorate(f"restart shop-migrate {WAIT}")
        else:
            bed.owner.quorate(f"{restore} {'--with-release' if kind == 'with_release' else ''} {WAIT}")
        bed.check_moment(moment, shop.repository.number if kind == "then_step" else before.release, (began, time.time()))
        keep_data(bed)
    bed.check_undisturbed(bed.blog, since)


def undo_migration(bed: Bed, meanwhile: Callable[[Future[str]], None]) -> None:
    shop = bed.shop
    note = shop.repository.add_column()
    shop.release()
    shop.uploader.await_uploads()
    before = shop.uploader.audit()
    shop.repository.drop_column(note)
    shop.release()
    moment = Moment(before, time.time())
    shop.uploader.await_uploads()
    filled = sum(note in notes for notes in before.notes.values())
    if not filled or note in shop.uploader.audit().in_database[0]:
        raise Failure(f"the migration did not drop a column with data: {note} had {filled} values")
    say(f"  the migration has dropped {note} with {filled} values")
    began = time.time()
    with ThreadPoolExecutor() as pool:
        rollback = pool.submit(bed.owner.quorate, f"rollback shop --with-data --confirm shop {WAIT}")
        meanwhile(rollback)
        say(rollback.result())
    bed.check_moment(moment, before.release, (began, time.time()))
    shop.repository.revert_drop(note)


def undo(bed: Bed) -> None:
    since = time.time()
    undo_migration(bed, lambda _: None)
    keep_data(bed)
    bed.check_undisturbed(bed.blog, since)


def rotation(bed: Bed) -> None:
    """The second rotation returns to the first login."""
    since = time.time()
    for _ in range(2):
        old = bed.shop.uploader.audit().login
        say(bed.owner.quorate(f"restart shop --new-password {WAIT}"))
        if bed.shop.uploader.audit().login == old:
            bed.report([f"after the rotation, the shop still logs in as {old}"])
        may_log_in = f"select rolcanlogin from pg_roles where rolname = '{old}'"
        await_true(f"{old} is closed", lambda query=may_log_in: ask_server(bed, query) == "f", 60)
    bed.check_undisturbed(bed.shop, since)
    bed.check_undisturbed(bed.blog, since)


def release_during_dump(bed: Bed, project: Project) -> None:
    """The upload of the dump stalls, as on a slow line, so the dump keeps its locks while the release begins."""
    project.add_ballast(BALLAST_MEGABYTES)
    project.repository.add_column()
    since = time.time()
    waits = [0.0]
    stall = "until pid=$(pgrep -f '^[^ ]*restic .*--stdi[n]'); do sleep 0.02; done; kill -STOP $pid; echo $pid"
    locks = f"""select count(*) from pg_locks join pg_stat_activity using (pid)
        where datname = '{project.name}' and query ~ '^COPY' and locktype = 'relation'"""
    with ThreadPoolExecutor() as pool:
        backup = pool.submit(bed.owner.quorate, f"backups {project.name} --now")
        stalled = type_on(1, f"timeout 120 bash -c {shlex.quote(stall)}").strip()
        try:
            await_true("the dump holds its locks", lambda: ask_server(bed, locks) != "0", 30)
            release = pool.submit(project.release)
            end = time.time() + STALL_SECONDS
            while not release.done() and time.time() < end:
                waits += map(float, ask_server(bed, LOCK_WAITS).split())
        finally:
            type_on(1, f"kill -CONT {stalled} || true")
        while not release.done():
            waits += map(float, ask_server(bed, LOCK_WAITS).split())
        say(release.result())
        say(f"  {backup.result().strip()}; the longest wait for a lock was {max(waits):.1f} s")
    if max(waits) > LONGEST_LOCK_WAIT:
        bed.report([f"a query of {project.name} waited {max(waits):.1f} s for a lock"])
    bed.check_undisturbed(project, since)


def locks(bed: Bed) -> None:
    for project in (bed.blog, bed.shop):
        release_during_dump(bed, project)


def death(bed: Bed, role: str) -> None:
    """The projects stay on host 1, and the host with this role loses its power while the dump is loaded."""
    owner = bed.owner
    bed.grow()
    bed.shop.add_ballast(BALLAST_MEGABYTES)
    if owner.find_host("primary") == 1:
        owner.quorate(f"switchover db {WAIT}")
    [third] = set(HOSTS) - {1, owner.find_host("primary")}
    scenes.choose_leader(bed.reader, third)
    since = time.time()

    def cut_power(rollback: Future[str]) -> None:
        host = owner.find_host(role)
        is_loading = r"select count(*) from pg_stat_progress_copy where command = 'COPY FROM' \watch i=0.05 c=10"
        await_true("the dump is being loaded", lambda: rollback.done() or "1" in ask_server(bed, is_loading), pause=0)
        if host == 1 or rollback.done():
            raise Failure(f"a death of host {host} would prove nothing now: {rollback.result()}")
        say(f"  host {host}, which has the {role}, dies")
        owner.power_off(host)

    undo_migration(bed, cut_power)
    bed.check_undisturbed(bed.blog, since, may_fail=role == "primary")
    owner.end_faults()
    keep_data(bed)
    scenes.await_three_servers(bed.reader)
