"""Draws schedules and evaluates them with cronsim, which follows Debian's cron, from just before the clocks change.

Usage: schedules.py SEED COUNT. Prints [schedule, [[zone, start, times], ...]] for each, in seconds since 1970.
"""

import itertools
import json
import random
import sys
import zoneinfo
from datetime import datetime

from cronsim import CronSim, CronSimError

# Where the clocks skip midnight, cronsim returns times that do not match the pattern, so no such zone is used.
CHANGES = {
    "Europe/Berlin": ["2027-03-28T01:00", "2027-10-31T01:00"],
    "America/New_York": ["2027-03-14T07:00", "2027-11-07T06:00"],
    "Australia/Adelaide": ["2027-04-03T16:30", "2027-10-02T16:30"],
}
MONTHS = "jan feb mar apr may jun jul aug sep oct nov dec".split()
WEEKDAYS = "SUN MON TUE WED THU FRI SAT".split()


def draw_field(lowest, highest, share_of_stars, names=()):
    def spell(value):
        return random.choice([str(value), f"{value:02}", *names[value - lowest : value - lowest + 1]])

    def draw_part():
        first, last = sorted(random.sample(range(lowest, highest + 1), 2))
        span, step = f"{spell(first)}-{spell(last)}", random.randint(1, highest)
        return random.choice([spell(first), spell(last), span, f"{span}/{step}", f"*/{step}"])

    if random.random() < 0.004:
        return random.choice(["60", "5-2", "*/0"])
    if random.random() < share_of_stars:
        return "*"
    return ",".join(draw_part() for _ in range(random.choice([1, 1, 1, 2, 3])))


def list_times(schedule, zone):
    change = datetime.fromisoformat(random.choice(CHANGES[zone]) + "+00:00")
    start = int(change.timestamp()) - random.choice([1800, 3700, 7200, 90000])
    try:
        times = CronSim(schedule, datetime.fromtimestamp(start, zoneinfo.ZoneInfo(zone)))
    except CronSimError:
        times = []
    return [zone, start, [int(time.timestamp()) for time in itertools.islice(times, 10)]]


random.seed(int(sys.argv[1]))
zoneinfo.reset_tzpath([])
for _ in range(int(sys.argv[2])):
    fields = [(0, 59, 0.1), (0, random.choice([4, 23]), 0.2), (1, 31, 0.6), (1, 12, 0.75, MONTHS), (0, 7, 0.6, WEEKDAYS)]
    schedule = " ".join(draw_field(*field) for field in fields)
    print(json.dumps([schedule, [list_times(schedule, zone) for zone in CHANGES]]))
