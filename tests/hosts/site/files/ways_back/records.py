"""Writes numbered records to each application, notes their times, and holds what is found later against a plan."""

import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any, NamedTuple

from hosts import Failure, await_true
from witness import Page, Witness, fetch

Plan = dict[str, Any]


class Place(NamedTuple):
    """Where an application keeps its records, as a plan names it."""

    service: str
    path: str | None


PLACES = {
    "web": Place("db", None),
    "shop": Place("shop.stack", None),
    "album": Place("album.stack", "data"),
    "tags": Place("album.stack", "tags"),
}


class Record(NamedTuple):
    number: int
    sent: float
    acknowledged: float | None


class Promise(NamedTuple):
    """The data have every record that was acknowledged before `earliest`, and none that was sent after `latest`."""

    earliest: float
    latest: float


EVERY_WRITE = Promise(float("inf"), float("inf"))


def read_promise(plan: Plan, application: str) -> Promise | None:
    """Returns None if the plan leaves the application's data alone."""
    place = PLACES[application]
    entries = [entry for entry in plan["data"] if entry["owner"].partition("/")[0] == place.service]
    # An entry with a path is an exception from the one without.
    own = [entry for entry in entries if entry["path"] and (not place.path or entry["path"].rpartition("/")[2] == place.path)]
    entry = next(iter(own or [entry for entry in entries if not entry["path"]]), None)
    if entry is None or entry["source"] == "newest":
        return None
    # A copy may be refreshed after the plan was made, so only a backup has to name its end.
    if not entry["earliest"] or (entry["source"] == "backup" and not entry["latest"]):
        raise Failure(f"the plan does not say which moment {application} gets: {entry}")
    latest = datetime.fromisoformat(entry["latest"]).timestamp() if entry["latest"] else float("inf")
    return Promise(datetime.fromisoformat(entry["earliest"]).timestamp(), latest)


class Writer:
    def __init__(self, application: str, list_hosts: Callable[[], list[int]]) -> None:
        self.application = application
        self.list_hosts = list_hosts
        # The records that were found at the last reading, and those that were sent since.
        self.found: set[int] = set()
        self.records: list[Record] = []
        self.promise = EVERY_WRITE
        self.is_paused = False
        self.writing = threading.Lock()
        threading.Thread(target=self.keep_writing, daemon=True).start()

    def keep_writing(self) -> None:
        for number in itertools.count(1):
            with self.writing:
                if not self.is_paused and (hosts := self.list_hosts()):
                    sent, acknowledged = time.time(), None
                    with contextlib.suppress(Failure):
                        Witness.visit(hosts, self.application, str(number))
                        acknowledged = time.time()
                    self.records.append(Record(number, sent, acknowledged))
            time.sleep(0.4)

    def pause(self) -> None:
        self.is_paused = True
        # This waits for the request that is under way.
        with self.writing:
            pass

    def await_records(self, count: int = 3) -> None:
        now = time.time()

        def has_enough() -> bool:
            return sum(record.sent > now and record.acknowledged is not None for record in self.records) >= count

        await_true(f"{self.application} takes writes", has_enough)

    def read(self) -> Page:
        return await_true(f"{self.application} answers", lambda: fetch(self.list_hosts()[0], self.application))

    def judge(self) -> Iterator[str]:
        """Yields what is wrong. The records that are there now are the base of the next reading."""
        self.pause()
        there = set(map(int, self.read().keys))
        earliest, latest = self.promise
        due = self.found | {it.number for it in self.records if it.acknowledged and it.acknowledged < earliest}
        allowed = self.found | {it.number for it in self.records if it.sent <= latest}
        if missing := sorted(due - there):
            yield f"{self.application} lacks {len(missing)} promised records, from {missing[0]} to {missing[-1]}"
        if extra := sorted(there - allowed):
            yield f"{self.application} has {len(extra)} records that the plan ruled out, from {extra[0]} to {extra[-1]}"
        newest = max(there, default=0)
        if gaps := [it.number for it in self.records if it.acknowledged and it.number < newest and it.number not in there]:
            yield f"{self.application} has no single moment: it has record {newest}, but lacks {gaps[0]}"
        self.found = there

    def describe(self) -> str:
        given_up = sum(it.acknowledged is not None and it.number not in self.found for it in self.records)
        text = f"{self.application} has {len(self.found)} records"
        if self.promise == EVERY_WRITE:
            return text
        return f"{text} and gave up {given_up}"

    def resume(self) -> None:
        self.records, self.promise, self.is_paused = [], EVERY_WRITE, False
