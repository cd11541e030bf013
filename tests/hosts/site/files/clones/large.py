"""A clone with much data is timed beside plain tools, while customers use production."""

import os
import shlex
import statistics
import time

from bed import Bed
from customers import Customers, Visit
from hosts import say

CLONE = "shop-large"
MOST_OVER_PLAIN = 1.5
MOST_SLOWDOWN = 2
PATIENCE = 900
SCRATCH = "/var/lib/quorate/plain"
AS_POSTGRES = f"cd {SCRATCH}; runuser -u postgres -- $(echo /usr/lib/postgresql/*/bin)"
# Eight of these rows fill a page, and none is long enough to be compressed.
BALLAST = """create table ballast as select number, repeat(md5(number::text), 30) filler from generate_series(1, {rows}) number;
alter table ballast add primary key (number); select pg_total_relation_size('ballast') / 1048576"""
FILL = """import os, sys
os.makedirs("/uploads/ballast", exist_ok=True)
for number in range(int(sys.argv[1])):
    with open(f"/uploads/ballast/{number}", "wb") as file:
        file.write(os.urandom(1 << 20))
"""
DESCRIBE_FILES = "cd /uploads/ballast; ls | wc -l; cat * | wc -c; cat 0 1* | md5sum"


def find_95th_percentile(visits: list[Visit]) -> float:
    return statistics.quantiles([visit.ended - visit.sent for visit in visits], n=20)[-1] * 1000


def time_plain_tools(bed: Bed) -> dict[str, float]:
    """The dump is not compressed, which is faster. The server that takes it is started before the clock is."""
    web = bed.find_container("web")
    [volume] = [mount["Source"] for mount in web.details["Mounts"] if mount["Destination"] == "/uploads"]
    lines = {
        "cp -a": f"cp -a {volume} {SCRATCH}/files",
        "pg_dump": f"{AS_POSTGRES}/pg_dump -Fc -Z0 -f dump {shlex.quote(web.variables['DATABASE_URL'])}",
        "pg_restore": f"{AS_POSTGRES}/pg_restore -h {SCRATCH} -d postgres --no-owner --no-acl dump",
    }
    bed.demand(f"install -d -o postgres {SCRATCH}; {AS_POSTGRES}/initdb --no-sync data")
    try:
        bed.demand(f"{AS_POSTGRES}/pg_ctl -D data -l log -o \"-k {SCRATCH} -h ''\" start")
        return {name: bed.demand(line, PATIENCE).seconds for name, line in lines.items()}
    finally:
        bed.run(f"{AS_POSTGRES}/pg_ctl -D data -m immediate stop; rm -r {SCRATCH}")


def run(bed: Bed, megabytes: int = 1024) -> None:
    start = bed.demand(bed.write_clone(CLONE)).seconds
    bed.delete(CLONE)
    web = bed.find_container("web")
    rows = megabytes * 1024
    try:
        web.run("python3", "-c", FILL, str(megabytes))
        [size] = web.query(BALLAST.format(rows=rows))
        # The first reader of new rows would have to write them again.
        web.query("vacuum (freeze) ballast")
        os.sync()
        with Customers() as customers:
            usual = find_95th_percentile(customers.await_visits(500))
            began = time.time()
            plain = time_plain_tools(bed)
            beside_plain = find_95th_percentile(customers.list_since(began))
            os.sync()
            began = time.time()
            took = bed.demand(bed.write_clone(CLONE).replace("--timeout 4m", "--timeout 14m"), PATIENCE).seconds
            visits = customers.list_since(began)
        slowed, limit = find_95th_percentile(visits), MOST_OVER_PLAIN * sum(plain.values()) + start
        failures = [visit.failure for visit in visits if visit.failure]
        say(f"  {megabytes} MiB of files and {size} MiB of rows: {', '.join(f'{it} {plain[it]:.1f} s' for it in plain)}")
        say(f"  the clone took {took:.1f} s, and {start:.1f} s with little data; the limit is {limit:.1f} s")
        say(f"  production's 95th percentile: {usual:.0f} ms, with the clone {slowed:.0f}, with plain tools {beside_plain:.0f}")
        bed.expect(took <= limit, f"the clone took {took:.1f} s, and the limit is {limit:.1f} s")
        bed.expect(slowed <= MOST_SLOWDOWN * usual, f"production's 95th percentile rose from {usual:.0f} ms to {slowed:.0f} ms")
        bed.expect(not failures, f"production failed {len(failures)} requests: {failures[:3]}")
        clone = bed.find_container("web", CLONE)
        bed.expect(clone.query("select count(*) from ballast") == [rows], "the clone lacks rows")
        bed.expect(clone.run("sh", "-c", DESCRIBE_FILES) == web.run("sh", "-c", DESCRIBE_FILES), "the clone has other files")
        bed.delete(CLONE)
    finally:
        web.query("drop table if exists ballast")
        web.run("rm", "-rf", "/uploads/ballast")
