#!/usr/bin/python3
"""A Django application takes releases while visitors use it, and every third release is bad: main.py COUNT

It runs on the client's network, with ../year in PYTHONPATH. A run continues after a find for as long as the shop returns.
"""

import contextlib
import os
import re
import sys
import time
from typing import NamedTuple

from hosts import HOSTS, Failure, await_true, reboot_host, say, type_on
from owner import WAIT, Owner, publish_names
from sources import Fault, write_sources
from timing import Profile, add_engine_time, describe_spans, list_spans, measure_profile
from visitors import Browser, Visitors
from witness import OWN_GROUP, read_proc

MAX_OVERHEAD = 2.0
# What the deploy of each bad release has to print. This also proves that it failed for the intended reason.
SYMPTOMS = {
    Fault.CRASH: "this release crashes",
    Fault.CHECK: "health check",
    Fault.ERRORS: "home page with the status 500",
    Fault.MIGRATION: "no_such_table",
    Fault.TAG: "shop:mistyped",
}


class Container(NamedTuple):
    role: str
    release: int
    host: int


class Deploy(NamedTuple):
    began: float
    took: float
    code: int
    output: str


def list_containers() -> list[Container]:
    """Finds the application's containers in this machine's own table of processes."""
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        if read_proc(pid, "cmdline").startswith(b"sh run.sh "):
            group = OWN_GROUP.search(read_proc(pid, "cgroup").decode())
            variables = dict(re.findall(r"\b(ROLE|RELEASE)=(\w+)", read_proc(pid, "environ").decode()))
            if group and variables:
                found.append(Container(variables["ROLE"], int(variables["RELEASE"]), int(group[1])))
    return sorted(found)


def build_image(host: int, number: int, fault: Fault) -> str:
    """Returns the tag to deploy. Quorate has to bring the image to the other hosts."""
    if fault == Fault.TAG:
        return "mistyped"
    write_sources(number, fault)
    type_on(host, f"DOCKER_BUILDKIT=0 docker build --quiet --tag shop:{number} releases/app")
    return str(number)


def deploy(tag: str) -> Deploy:
    """The host's shell reads the clock, so that the way into the host does not count."""
    command = f"TAG={tag} quorate deploy -f releases/compose.yaml {WAIT}"
    said = type_on(1, f"set +e; began=$EPOCHREALTIME; {command}; echo $? $began $EPOCHREALTIME")
    output, code, began, ended = said.rsplit(maxsplit=3)
    return Deploy(float(began), float(ended) - float(began), int(code), output)


class Shop:
    def __init__(self) -> None:
        self.owner = Owner(has_tunnel=False)
        self.current = 0
        self.host = 1
        self.requests = 0
        self.uploads: set[str] = set()
        self.profiles: list[Profile] = []
        self.finds: list[str] = []

    def report(self, find: str) -> None:
        self.finds.append(find)
        say(f"  WRONG {find}")

    def set_up(self) -> None:
        publish_names()
        self.owner.form_cluster()
        self.owner.quorate(f"recipe caddy --acme-ca https://10.61.1.4:14000/dir | quorate deploy -f - {WAIT}")
        for host in HOSTS:
            type_on(host, "docker import -c 'WORKDIR /app' django.tar shop-django")
        type_on(1, "docker import postgres.tar shop-postgres")
        first = deploy(build_image(1, 0, Fault.NONE))
        if first.code != 0:
            raise Failure(f"the first deploy failed: {first.output}")
        self.settle()

    def check_current(self) -> bool:
        """Raises a Failure unless only the current release runs, and answers through every front."""
        containers = list_containers()
        if [(role, release) for role, release, _ in containers] != [("web", self.current), ("worker", self.current)]:
            raise Failure(f"the containers are {containers}")
        self.host = containers[0].host
        for host in set(HOSTS) - self.owner.off:
            if (served := Browser(host).ask("/")["release"]) != self.current:
                raise Failure(f"host {host} serves release {served}")
        return True

    def await_current(self) -> None:
        await_true(f"only release {self.current} runs", self.check_current)

    def await_uploads(self) -> None:
        def are_stored() -> bool:
            if missing := self.uploads - set(Browser(self.host).ask("/uploads")["names"]):
                raise Failure(f"{len(missing)} are missing, the first of them {min(missing)}")
            return True

        await_true("every acknowledged upload is stored, and measured by the worker", are_stored, 30)

    def settle(self) -> None:
        self.owner.end_faults()
        await_true("the site is whole", self.owner.check_whole)
        self.await_current()
        self.await_uploads()

    def release(self, number: int, fault: Fault) -> None:
        say(f"release {number}" if fault == Fault.NONE else f"release {number} is bad: {fault}")
        tag = build_image(self.host, number, fault)
        earlier = self.current
        with Visitors() as visitors:
            done = deploy(tag)
            if (done.code == 0) != (fault == Fault.NONE):
                raise Failure(f"the deploy of release {number} ended with {done.code}: {done.output}")
            if fault == Fault.NONE:
                self.current = number
            self.await_current()
            # A front that learns late would fail its requests only now.
            time.sleep(1)
        self.requests += len(visitors.waits)
        self.uploads |= visitors.uploads
        say(f"  {done.took:.1f} s; {len(visitors.waits)} requests, of which the slowest took {max(visitors.waits):.1f} s")
        if visitors.failures:
            self.report(f"release {number} failed {len(visitors.failures)} requests: {visitors.failures[:3]}")
        if others := visitors.releases - {earlier, self.current}:
            self.report(f"during release {number}, visitors got the releases {others}")
        if "is missing there" in done.output:
            self.report(f"release {number} was done before it could fail over: {done.output}")
        if fault == Fault.NONE:
            self.account_for_time(number, done)
        elif SYMPTOMS[fault] not in done.output:
            self.report(f"the deploy of release {number} did not say `{SYMPTOMS[fault]}`: {done.output}")
        self.await_uploads()

    def account_for_time(self, number: int, done: Deploy) -> None:
        spans = list_spans(Browser(self.host).ask("/journal")["lines"], done.began)
        say(f"  in the containers: {describe_spans(spans)}")
        if sorted(span.what for span in spans) != ["migrate ended", "web ended", "web ready", "worker ended", "worker ready"]:
            self.report(f"release {number} did not have exactly one step, and one start and stop for each service")
            return
        whole = add_engine_time(spans, self.owner.list("events"), done.began)
        self.profiles.append(measure_profile(spans, whole, done.took))
        say(f"  in the cluster: {describe_spans(whole)}")
        say(f"  {self.profiles[-1].describe()}; the load was {os.getloadavg()[0]:.0f}")

    def survive_reboot(self) -> None:
        say(f"  host {self.host} reboots")
        reboot_host(self.host)
        self.settle()

    def survive_death(self) -> None:
        # With a new copy, the failover may lose no upload.
        self.owner.await_copy("shop")
        say(f"  host {self.host} dies")
        self.owner.power_off(self.host)
        self.await_current()
        self.settle()

    def take_releases(self, count: int) -> None:
        faults = list(SYMPTOMS)
        for number in range(1, count + 1):
            if number % 3:
                self.release(number, Fault.NONE)
                continue
            lap, index = divmod(number // 3 - 1, len(faults))
            self.release(number, faults[index])
            # Each lap begins with the other trouble, so that every fault meets both.
            if (lap + index) % 2:
                self.survive_death()
            else:
                self.survive_reboot()


def main() -> None:
    count = int(sys.argv[1])
    shop = Shop()
    try:
        shop.set_up()
        shop.take_releases(count)
    except Failure as failure:
        shop.report(str(failure))
        for command in ("status", "instances", "why shop", "versions shop"):
            with contextlib.suppress(Failure):
                print(shop.owner.quorate(command), flush=True)
    if profiles := sorted(shop.profiles, key=lambda profile: profile.overhead):
        # Three hosts share this machine's processors, so a single slow release proves nothing.
        median = profiles[len(profiles) // 2]
        for rank, profile in (("fastest", profiles[0]), ("median", median), ("slowest", profiles[-1])):
            say(f"the {rank} of {len(profiles)} good releases: {profile.describe()}")
        if median.overhead > MAX_OVERHEAD:
            shop.report(f"the median release took more than {MAX_OVERHEAD:.0f} s beyond its step, starts and stops")
    say(f"{shop.requests} requests, {len(shop.uploads)} uploads, {len(shop.finds)} finds")
    sys.exit("\n".join(shop.finds) or 0)


if __name__ == "__main__":
    main()
