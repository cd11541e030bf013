"""Five releases that pass on an empty database meet the real rows, and ten good ones follow."""

import re
import time
from collections.abc import Callable

from bed import ARCHIVE, Bed, Result
from customers import Customers, Visit
from hosts import say

CLONE = "shop-rehearsal"
PAGES = "shop/pages.py"
LOCK_SECONDS = 30
WAY_BACK_WORKS = "still works on the new data"
REHEARSE = "{database: db, before_release: [rehearse, backup],"


def check_on_empty(bed: Bed) -> None:
    """Raises a Failure unless the last commit passes where there are no rows."""
    bed.write_release()
    web = bed.find_container("web")
    bed.demand(f"docker exec -i {web.details['Id']} sh -c 'rm -rf /tmp/ci; mkdir /tmp/ci; tar -x -C /tmp/ci' <{ARCHIVE}")
    web.run("sh", "-c", "cd /tmp/ci && python3 steps.py on_empty")


def describe_production(bed: Bed) -> tuple[object, ...]:
    containers = {it.details["Id"] for it in bed.list_containers() if it.variables.get("ROLE") in ("web", "worker")}
    migrations = bed.find_container("web").query("select name from django_migrations order by id")
    return bed.owner.ask("versions", "shop")["current"], containers, migrations


def release_as_admin(bed: Bed) -> Result:
    return bed.run(bed.write_release("--rehearse"))


def release_with_key(bed: Bed) -> Result:
    *setup, line = bed.reader.open_page("ship").list_lines("Release from CI")
    if not bed.has_key:
        for command in setup:
            bed.reader.type_line(command)
        bed.has_key = True
    began = time.monotonic()
    text, _, code = bed.reader.laptop.run(f"{line} 2>&1; printf '\\n%s' $?").rpartition("\n")
    return Result(int(code), text, time.monotonic() - began)


def check_stopped(bed: Bed, name: str, cause: str, release: Callable[[Bed], Result] = release_as_admin) -> None:
    check_on_empty(bed)
    before = describe_production(bed)
    result = release(bed)
    say(f"  {name}: exit code {result.code} after {result.seconds:.0f} s\n{result.text}")
    bed.expect(result.code == 1, f"{name}: the deploy has ended with {result.code}, and not with 1")
    bed.expect(re.search(cause, result.text), f"{name}: the deploy does not say `{cause}`")
    bed.expect(describe_production(bed) == before, f"{name}: production has changed")
    clone = bed.read_clones().get(CLONE, {})
    bed.expect(clone.get("purpose", "").lower() == "rehearsal", f"{name}: the clone has not stayed for a look: {clone}")


def check_deployed(bed: Bed, name: str, result: Result, *findings: str) -> None:
    served = bed.reader.laptop.run("curl -fsS https://shop.example/orders")
    is_served = f'"release": {bed.repository.number},' in served
    bed.expect(result.code == 0 and is_served, f"{name}: the shop serves {served} after {result}")
    for finding in findings:
        bed.expect(re.search(finding, result.text), f"{name}: the deploy does not say `{finding}`: {result.text}")


def stop_three(bed: Bed) -> None:
    with bed.branch():
        bed.commit_sql("create unique index on orders (email)")
        check_stopped(bed, "a unique index over duplicates", "could not create unique index|is duplicated")
    with bed.branch():
        bed.commit_sql("alter table orders alter coupon set not null")
        check_stopped(bed, "NOT NULL over nulls", "contains null values")
    with bed.branch():
        bed.edit(PAGES, "100 * count", "100 / count")
        bed.commit_sql("select 1")
        check_stopped(bed, "a page that breaks on real rows", r"GET /prices: 200 with release \d+, 500")


def report_lock(bed: Bed) -> None:
    bed.commit_sql("lock table orders", f"select pg_sleep({LOCK_SECONDS}) where exists (table orders)")
    check_on_empty(bed)
    result = release_as_admin(bed)
    say(f"  a lock of {LOCK_SECONDS} s: exit code {result.code} after {result.seconds:.0f} s\n{result.text}")
    check_deployed(bed, "the lock", result, r"locked the table (public\.)?orders for (2[89]|3[0-3]) s")


def report_dropped_column(bed: Bed, customers: Customers) -> list[Visit]:
    """Returns the failures that the rehearsal has foretold: those of one page, from production's migration on."""
    bed.edit(PAGES, "email, legacy", "email, null")
    bed.commit_sql("alter table orders drop column legacy")
    check_on_empty(bed)
    result = release_as_admin(bed)
    ended = time.time()
    say(f"  a dropped column: exit code {result.code} after {result.seconds:.0f} s\n{result.text}")
    check_deployed(bed, "the dropped column", result, r"fails on the new data.*GET /orders \(500\)")
    [migrated] = bed.find_container("web").query("select extract(epoch from max(applied))::float from django_migrations")
    foretold = [it for it in customers.list_since(migrated - 1) if it.failure and it.path == "/orders" and it.sent < ended]
    say(f"  as the rehearsal had said, production failed {len(foretold)} requests for /orders until its old code was replaced")
    bed.edit(PAGES, "email, null", "email, legacy")
    return foretold


def check_key(bed: Bed) -> None:
    with bed.branch():
        bed.commit_sql("create unique index on orders (email)")
        check_stopped(bed, "a bad release from CI", "could not create unique index|is duplicated", release_with_key)
    edits = {"clone_may_reach": f'{REHEARSE} clone_may_reach: ["partner.example:443"],', "before_release": "{database: db,"}
    for key, new in edits.items():
        with bed.branch():
            bed.edit("compose.yaml", REHEARSE, new)
            bed.commit_sql("select 1")
            before = describe_production(bed)
            result = release_with_key(bed)
            bed.expect(result.code and describe_production(bed) == before, f"CI's key may change {key}: {result}")


def pass_good(bed: Bed, count: int) -> None:
    """An admin's first release puts the rehearsal into the file, and every second one after it comes from CI's key."""
    bed.edit("compose.yaml", "{database: db,", REHEARSE)
    try:
        times = []
        for number in range(count):
            bed.commit_sql("alter table orders add column if not exists legacy text", f"create table t{time.time_ns()} ()")
            result = release_with_key(bed) if number % 2 else bed.run(bed.write_release())
            check_deployed(bed, f"good release {number + 1}", result, WAY_BACK_WORKS, "most requested pages answer as before")
            times.append(round(result.seconds))
        say(f"  {count} good releases took {times} s; the last one said:\n{result.text}")
        bed.check_gone(CLONE)
        check_key(bed)
    finally:
        bed.edit("compose.yaml", REHEARSE, "{database: db,")
        bed.commit_sql("alter table orders add column if not exists legacy text")
        bed.demand(bed.write_release("--no-rehearsal"))


def run(bed: Bed, count: int = 10) -> None:
    with Customers() as customers:
        # The rehearsal learns the pages from the front.
        customers.await_visits(100)
        stop_three(bed)
        report_lock(bed)
        foretold = report_dropped_column(bed, customers)
        pass_good(bed, max(count, 1))
    failures = [visit.failure for visit in customers.visits if visit.failure and visit not in foretold]
    slowest = max(visit.ended - visit.sent for visit in customers.visits)
    say(f"  production had {len(customers.visits)} requests; {len(failures)} others failed, and the slowest took {slowest:.1f} s")
    bed.expect(not failures, f"production failed {len(failures)} requests: {failures[:3]}")
    if CLONE in bed.read_clones():
        bed.delete(CLONE)
