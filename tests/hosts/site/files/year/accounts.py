"""Holds what Quorate has told and recorded against what the visitors had."""

import json
import time
from collections.abc import Iterator

from hosts import SHARED, Failure, await_true, say
from receiver import heartbeats, messages
from turn import Turn

SERVICES = {"web": "web", "shop": "shop-web", "notes": "notes"}
LONG_OUTAGE = 45
TIME_TO_RESOLVE = 90
# Twice the longest calm between two flaps.
TIME_TO_SETTLE = 1800
# Each service's seconds of downtime before the accounts were opened: as its visitors had it, and as it is recorded.
earlier_downtime = dict.fromkeys(SERVICES.values(), (0.0, 0.0))


def check_messages(turn: Turn) -> Iterator[str]:
    """Waits for the end of the step's incident first, so that each message belongs to one step."""
    # The receiver is set at the end of the upgrade.
    if turn.began_on_old_release:
        return
    outages = {service: turn.witness.list_outages(name, turn.began) for name, service in SERVICES.items()}
    lengths = {service: [round(end - start) for start, end in spans] for service, spans in outages.items()}
    long_outages = {service: sum(length > LONG_OUTAGE for length in found) for service, found in lengths.items()}

    def is_resolved() -> bool:
        last = messages[-1]
        return last.status == "resolved" if last.arrived > turn.began else not any(long_outages.values())

    try:
        # Steps that strike the same service or host in quick succession make it flap.
        is_flapping = any("is flapping" in message.title for message in messages if message.arrived > turn.began)
        await_true("the last message resolves the incident", is_resolved, TIME_TO_RESOLVE + TIME_TO_SETTLE * is_flapping)
    except Failure as failure:
        yield str(failure)
    arrived = [message for message in messages if message.arrived > turn.began]
    for message in arrived:
        say(f"  after {message.arrived - turn.began:.0f} s: {message.title}")
    if arrived and not (turn.struck or any(outages.values()) or turn.has_paused_visitors):
        yield f"no visitor noticed this step, and it sent {arrived[0].title}"
    for service, found in lengths.items():
        falls = sum(service in message.down for message in arrived)
        recoveries = sum(service in message.recovered for message in arrived)
        if falls != recoveries or falls < long_outages[service] or (falls > len(found) and not turn.has_paused_visitors):
            yield f"{service} had outages of {found} s, and {falls} falls and {recoveries} recoveries were told"


def compare_downtime(turn: Turn) -> dict[str, tuple[float, float]]:
    """Returns each service's seconds of downtime so far: as its visitors had it, and as it is recorded."""
    record = await_true("the incidents can be read", lambda: turn.owner.ask("incidents"))
    outages = {service: turn.witness.list_outages(name, 0) for name, service in SERVICES.items()}
    (SHARED / "downtime.json").write_text(json.dumps({"visitors": outages, "record": record}))
    totals = {
        service: (
            sum(end - start for start, end in outages[service]) - had,
            record["availability"][service]["down_ms"] / 1000 - recorded,
        )
        for service, (had, recorded) in earlier_downtime.items()
    }
    say("  down so far: " + ", ".join(f"{name} {had:.0f} s ({told:.0f} s recorded)" for name, (had, told) in totals.items()))
    return totals


def open_accounts(turn: Turn) -> None:
    earlier_downtime.update(compare_downtime(turn))


def close_accounts(turn: Turn) -> None:
    """Comes before the loss of all hosts, which takes their records along."""
    for service, (had, recorded) in compare_downtime(turn).items():
        if abs(recorded - had) > max(10, had / 10):
            turn.report(f"{service} was down for {had:.0f} s, and {recorded:.0f} s are recorded")
    await_true("the heartbeat is recent", lambda: heartbeats and time.time() - heartbeats[-1] < 90, 30)
