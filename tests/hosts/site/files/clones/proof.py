"""A sound backup is proven, on request and by the schedule, and four kinds of unsound ones are not."""

import json
import re
from typing import Any

from bed import Bed
from hosts import SHARED, Failure, await_true, say, type_on
from internet import BUCKET


def read_proofs(bed: Bed, project: str) -> dict[str, Any]:
    rows = [row for row in bed.owner.list("backups") if row.get("instance", "").startswith(f"{project}.stack")]
    return rows[0].get("proof") or {}


def list_alerts(bed: Bed, project: str) -> list[str]:
    alerts = [alert for alert in bed.owner.list("alerts") if project in alert["key"]]
    return [alert["key"] for alert in alerts if re.search("proof|proven", json.dumps(alert))]


def prove(bed: Bed, project: str, what: str, cause: str | None = None) -> None:
    """`cause` matches the reason of a proof that has to fail."""
    before = read_proofs(bed, project)
    result = bed.run(f"quorate backups {project} --prove")
    proofs = read_proofs(bed, project)
    last = proofs.get("last") or {}
    say(f"  {what}: exit code {result.code} after {result.seconds:.0f} s: {last}")
    bed.expect(result.code == (1 if cause else 0), f"{what}: {result}")
    bed.expect(last and last != before.get("last"), f"{what}: `backups` shows no new proof")
    if cause:
        bed.expect(re.search(cause, last.get("failure") or ""), f"{what}: the failure does not say `{cause}`")
    passed = before.get("last_passed") if cause else last
    bed.expect(proofs.get("last_passed") == passed, f"{what}: the last proof that has passed is {proofs.get('last_passed')}")
    try:
        await_true(f"{what}: the alerts agree", lambda: bool(list_alerts(bed, project)) == bool(cause), 45)
    except Failure as failure:
        bed.report(str(failure))
    bed.check_gone(f"{project}-proof")


def back_up(bed: Bed, project: str) -> None:
    bed.demand(f"quorate backups {project} --now")


def fail_own_check(bed: Bed) -> None:
    """Only the backup has the row that the check refuses, so the proof cannot have read production."""
    web = bed.find_container("web")
    web.query("insert into marks values ('unfit')")
    back_up(bed, "shop")
    web.query("delete from marks")
    prove(bed, "shop", "a backup that the file's check refuses", "unfit")


def lose_image(bed: Bed) -> None:
    images = {it.details["Image"] for it in bed.list_containers() if it.variables.get("ROLE") in ("web", "worker")}
    back_up(bed, "shop")
    bed.commit_sql("select 1")
    bed.demand(bed.write_release())
    for host in bed.reader.hosts:
        for image in images:
            remove = f"docker rmi --force {image} || true; ! docker image inspect {image} >/dev/null"
            await_true("the image is gone", lambda host=host, remove=remove: type_on(host, f"{remove} && echo gone || false"), 60)
    prove(bed, "shop", "a backup whose image is gone", "image")


def damage_repository(bed: Bed) -> None:
    back_up(bed, "shop")
    packs = {path: path.read_bytes() for path in (SHARED / BUCKET).glob("shop*/data/*/*")}
    if not packs:
        raise Failure("the shop's repository was not found")
    try:
        for path, content in packs.items():
            path.write_bytes(bytes(len(content)))
        prove(bed, "shop", "a damaged repository", "(?i)damage|restic|repository|ciphertext")
    finally:
        for path, content in packs.items():
            path.write_bytes(content)


def break_database(bed: Bed) -> None:
    """The running server does not read its settings again, so only its backup is broken."""
    database = bed.find_container("notes-db")
    database.run("sh", "-c", "echo 'no_such_setting = on' >>/data/postgresql.conf")
    try:
        back_up(bed, "notes")
    finally:
        database.run("sed", "-i", "/no_such_setting/d", "/data/postgresql.conf")
    prove(bed, "notes", "a database that does not start", "db")


def follow_schedule(bed: Bed) -> None:
    """Sound backups follow the unsound ones, so their proofs also have to end the alerts."""
    projects = ("notes", "shop")
    for project in projects:
        back_up(bed, project)
    before = {project: read_proofs(bed, project).get("last_passed") for project in projects}
    bed.demand("quorate settings set 'backup.prove=* * * * *'")
    try:
        await_true("both are proven", lambda: all(read_proofs(bed, it).get("last_passed") != before[it] for it in projects))
    finally:
        bed.demand("quorate settings set backup.prove=off")
    await_true("the alerts end", lambda: not any(list_alerts(bed, project) for project in projects), 90)
    say(bed.owner.quorate("backups"))
    bed.check_gone("notes-proof", "shop-proof")


def run(bed: Bed) -> None:
    back_up(bed, "shop")
    prove(bed, "shop", "a sound backup")
    for check in (fail_own_check, lose_image, damage_repository, break_database, follow_schedule):
        try:
            check(bed)
        except Failure as failure:
            bed.report(f"{check.__name__}: {failure}")
