"""Steps that clone the shop. The judge finds out whether production and its visitors have noticed anything."""

import contextlib

from hosts import Failure, await_true, type_on
from owner import WAIT
from steps import step
from turn import Turn
from witness import failed_requests, list_processes


def list_clones(turn: Turn) -> list[str]:
    return [clone["name"] for clone in turn.owner.ask("services").get("clones", [])]


def check_end(turn: Turn) -> None:
    await_true("no clone is left", lambda: not list_clones(turn))
    if failed := sum(request.sent >= turn.began for request in failed_requests):
        turn.report(f"beside a clone, production failed {failed} requests")


@step()
def clone(turn: Turn) -> None:
    turn.witness.await_writes("shop")
    key = turn.witness.writes["shop"][-1].key
    turn.owner.quorate(f"deploy --name shop-copy --data-from shop {WAIT}")
    container = "$(docker ps -q --filter name=shop-copy-web)"
    ledger = type_on(turn.owner.find_host("shop"), f"docker exec {container} sh -c 'cat /orders/ledger; : >/orders/ledger'")
    if key not in ledger.split():
        turn.report("the clone lacks a write from before it was made")
    turn.owner.quorate("delete shop-copy --yes")
    check_end(turn)


@step()
def rehearse(turn: Turn) -> None:
    """A migration that fails only where there are rows is stopped, and the release without it passes."""
    owner, project = turn.owner, turn.owner.project
    await_true("the shop has rows", owner.read_orders)
    project.releases["shop"] = turn.number
    owner.build_image()
    project.migration = "alter table orders add column rehearsed text not null"
    with contextlib.suppress(Failure):
        owner.deploy("shop", "--rehearse")
        turn.report("a migration that fails on the real rows was reported as done")
    project.migration = None
    if "shop-rehearsal" not in list_clones(turn):
        turn.report("the clone of a failed rehearsal has not stayed")
    if ended := turn.processes_before - list_processes():
        turn.report(f"a failed rehearsal ended {sorted(ended)}")
    if failed := sum(request.sent >= turn.began for request in failed_requests):
        turn.report(f"beside a rehearsal, production failed {failed} requests")
    owner.deploy("shop", "--rehearse")
    await_true("no clone is left", lambda: not list_clones(turn))


@step()
def prove(turn: Turn) -> None:
    turn.owner.quorate("backups shop --now")
    turn.owner.quorate("backups shop --prove")
    check_end(turn)
