"""Divides the time of a deploy between the application and everything else, by the containers' journal."""

from typing import NamedTuple


class Span(NamedTuple):
    start: float
    end: float
    what: str


def list_spans(journal: list[str], since: float) -> list[Span]:
    """Lists the steps, starts and stops, in seconds after `since`."""
    opened: dict[tuple[str, str], float] = {}
    spans = []
    for at, release, role, event in map(str.split, journal):
        seconds = float(at) - since
        if seconds < 0:
            continue
        if event in ("began", "stopping"):
            opened[release, role] = seconds
        elif (release, role) in opened:
            spans.append(Span(opened.pop((release, role)), seconds, f"{role} {event}"))
    return sorted(spans)


def measure_overhead(spans: list[Span], took: float) -> float:
    """Returns the time that no span covers, so that spans which overlap count once."""
    covered = 0.0
    reached = 0.0
    for span in spans:
        covered += max(0.0, min(span.end, took) - max(span.start, reached))
        reached = max(reached, span.end)
    return took - covered


def add_engine_time(spans: list[Span], events: list[dict], since: float) -> list[Span]:
    """Extends each span back to its grant, or on to the record of its end. Without that event, it stays as it is."""

    def find_time(role: str, kind: str, otherwise: float) -> float:
        own = (event for event in events if event.get("kind") == kind and f"shop-{role}/" in event["subject"])
        times = (event["at"] / 1000 - since for event in own)
        return min((time for time in times if time >= 0), default=otherwise)

    extended = []
    for start, end, what in spans:
        role, outcome = what.split()
        if role == "migrate":
            extended.append(Span(find_time(role, "granted", start), find_time(role, "run_ended", end), what))
        elif outcome == "ready":
            extended.append(Span(find_time(role, "granted", start), end, what))
        else:
            extended.append(Span(start, find_time(role, "claim_ended", end), what))
    return sorted(extended)


class Profile(NamedTuple):
    """The seconds of a deploy in which the application ran no step, and neither started nor stopped."""

    # Until the first grant: the command line, the images and the checks of mounts.
    preparing: float
    # Health checks, the linger and the leader's decisions.
    between: float
    # After the last stop: the release's end and the summary.
    closing: float
    # The node and Docker create and remove containers, which is a part of a start or a stop.
    engine: float

    @property
    def overhead(self) -> float:
        return self.preparing + self.between + self.closing

    def describe(self) -> str:
        return (
            f"{self.overhead:.1f} s beyond the step, starts and stops ({self.preparing:.1f} before, {self.between:.1f} between, "
            f"{self.closing:.1f} after); {self.overhead + self.engine:.1f} s with the creation and removal of containers"
        )


def measure_profile(spans: list[Span], whole: list[Span], took: float) -> Profile:
    """`whole` is the result of `add_engine_time`."""
    overhead = measure_overhead(whole, took)
    preparing = whole[0].start
    closing = max(0.0, took - max(span.end for span in whole))
    return Profile(preparing, overhead - preparing - closing, closing, measure_overhead(spans, took) - overhead)


def describe_spans(spans: list[Span]) -> str:
    return ", ".join(f"{span.start:.1f}-{span.end:.1f} {span.what}" for span in spans)
