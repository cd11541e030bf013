"""Holds the requests and errors in each host's graphs against the visitors' own counts.

Every request of a visitor, a step or a check goes through `witness.fetch`, which counts it once a front has taken it.
The fronts do not count the nodes' probes, and a look at a certificate sends no request.
"""

import contextlib
import json
import time

from accounts import SERVICES
from hosts import HOSTS, Failure, await_true, say, site
from turn import Turn
from witness import Request, failed_requests, sent_requests

TOLERANCE = 0.02
# A count passes from a front to its node, and from there to the other nodes, in steps of five seconds.
TIME_TO_ARRIVE = 25
# A host that dies loses the requests of these last seconds: those still open, and those of an unfinished step.
UNSAVED_SECONDS = 10
# What each host's graphs had of each figure when the visitors began to count.
earlier_figures: dict[tuple[int, str], int] = {}


def list_figures(host: int) -> list[tuple[str, list[Request], int]]:
    """Returns each figure's name, the visitors' requests, and the count in this host's graphs."""
    graphs = json.loads(site("on", host, "quorate", "-o", "json", "history", "graphs", *SERVICES.values(), seconds=30))
    figures = []
    for name, service in SERVICES.items():
        for figure, own in (("requests", sent_requests), ("errors", failed_requests)):
            what = f"{figure} of {name}"
            graphed = sum(point[figure] for point in graphs["subjects"][service] if point)
            counted = [request for request in own if request.application == name]
            figures.append((what, counted, graphed - earlier_figures.get((host, what), 0)))
    return figures


def begin_counts(turn: Turn) -> None:
    turn.has_paused_visitors = True
    with turn.witness.pause_writes():
        time.sleep(TIME_TO_ARRIVE)
        earlier_figures.update({(host, what): graphed for host in HOSTS for what, _, graphed in list_figures(host)})
        sent_requests.clear()
        failed_requests.clear()


def is_close(turn: Turn, counted: list[Request], graphed: int) -> bool:
    def is_saved(request: Request) -> bool:
        return not any(host == request.host and 0 <= died - request.sent <= UNSAVED_SECONDS for host, died in turn.owner.deaths)

    return sum(map(is_saved, counted)) * (1 - TOLERANCE) <= graphed <= len(counted) * (1 + TOLERANCE)


def compare_graphs(turn: Turn) -> None:
    def do_all_agree() -> bool:
        return all(is_close(turn, counted, graphed) for host in HOSTS for _, counted, graphed in list_figures(host))

    turn.has_paused_visitors = True
    with turn.witness.pause_writes():
        # Figures that are too high would pass through the tolerance while they still rise.
        time.sleep(TIME_TO_ARRIVE)
        with contextlib.suppress(Failure):
            await_true("the graphs agree with the visitors", do_all_agree, 60)
        for host in HOSTS:
            for what, counted, graphed in list_figures(host):
                line = f"{what}: the visitors counted {len(counted)}, and the graphs of host {host} have {graphed}"
                if is_close(turn, counted, graphed):
                    say(f"  {line}")
                else:
                    turn.report(line)
