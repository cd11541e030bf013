"""The judge. After each step, every function with `@check` gets the settled Turn, and yields what is wrong."""

import time
from collections.abc import Iterator

from accounts import check_messages
from hosts import HOSTS, Failure, await_true, say
from owner import DATA_OF
from project import APPLICATIONS
from turn import Turn
from witness import EXCLUSIVE, REPLICATED, is_all_clear, list_processes

TIME_TO_NOTICE = 30
TIME_TO_CALM_DOWN = 150
CHECKS = []
# The writes and double runs that an earlier step has answered for.
judged = set()
# The shop's rows after the last step.
known_orders: dict[str, str] = {}


def check(function):
    CHECKS.append(function)
    return function


def format_time(seconds):
    return time.strftime("%T", time.localtime(seconds))


@check
def acknowledged_writes_are_there(turn):
    for name, pages in turn.pages.items():
        stored = set.intersection(*(page.keys for page in pages))
        due = [write for write in turn.witness.writes[name] if write.acknowledged < turn.read_at and write not in judged]
        lost = [write for write in due if write.key not in stored]
        judged.update(lost)
        may_lose = turn.may_lose.get(name)
        if wrong := [write for write in lost if not (may_lose and may_lose(write))]:
            span = f"from {format_time(wrong[0].sent)} to {format_time(wrong[-1].sent)}"
            yield f"{name} lost {len(wrong)} acknowledged writes, {span}"
        elif lost and DATA_OF.get(name) not in turn.known_losses and name not in turn.may_lose_silently:
            yield f"{name} lost {len(lost)} writes, and `quorate state` did not say that data were left behind"
        elif lost:
            say(f"  {name} lost {len(lost)} writes, as this step allows")


@check
def the_shop_keeps_its_rows(turn: Turn) -> Iterator[str]:
    """The shop writes a lost row again, but with a later time."""
    if not turn.owner.project.has_database:
        return
    orders = turn.owner.await_orders(turn.pages["shop"][0].keys)
    if lost := [key for key, noted in known_orders.items() if orders.get(key) != noted]:
        yield f"the shop's database lost {len(lost)} rows of earlier steps, the first of them {min(lost)}"
    known_orders.clear()
    known_orders.update(orders)


@check
def nothing_ran_twice(turn):
    for twins, seen in turn.witness.double_runs.copy().items():
        if twins not in judged:
            judged.add(twins)
            yield f"these ran together at {format_time(seen)}: {sorted(twins)}"


@check
def every_program_runs(turn):
    """This also proves that the witness would recognise a second process."""
    running = {process.program for process in list_processes()}
    for program in sorted({*EXCLUSIVE, *REPLICATED} - running):
        yield f"no host has a process of {program}"


@check
def visitors_get_the_deployed_release(turn):
    for name, pages in turn.pages.items():
        served = {page.release for page in pages}
        if served != {turn.owner.project.releases[name]}:
            yield f"{name} serves the releases {served}, and {turn.owner.project.releases[name]} was deployed"


@check
def no_outage_is_called_healthy(turn):
    healthy = [verdict for verdict in turn.witness.verdicts if verdict.is_all_clear and verdict.asked > turn.began]
    for name in APPLICATIONS:
        for start, end in turn.witness.list_pauses(name, turn.began):
            last_failure = max((sent for sent in turn.witness.failures[name] if sent < end), default=0)
            if false := [verdict for verdict in healthy if start + TIME_TO_NOTICE < verdict.asked < last_failure]:
                yield f"{name} had failed for {false[-1].asked - start:.0f} s, and host {false[-1].host} named no problem"


@check
def a_whole_site_is_called_healthy(turn):
    def is_healthy():
        status = turn.owner.ask("status")
        if not is_all_clear(status):
            raise Failure(f"{status['verdict']['word']}: {[problem['cause'] for problem in status['problems']]}")
        return True

    try:
        await_true("the status is healthy, as all visitors are served", is_healthy, TIME_TO_CALM_DOWN)
    except Failure as failure:
        yield str(failure)


@check
def a_fault_spares_the_other_hosts(turn):
    if not turn.struck:
        return
    nodes = turn.owner.read_nodes()
    ended = turn.processes_before - list_processes()
    for host in sorted(set(HOSTS) - turn.struck):
        if nodes[host]["lease_epoch"] != turn.nodes_before[host]["lease_epoch"]:
            yield f"the lease of host {host} expired"
        if programs := sorted(process.program for process in ended if process.host == host):
            yield f"host {host} lost its processes of {programs}"


check(check_messages)
