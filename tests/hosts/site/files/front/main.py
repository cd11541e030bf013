#!/usr/bin/python3
"""Judges the front and the open ports from outside: main.py [ports] [speed] [held] [traffic] [bursts] [browser] | idle

It runs on the client's network, with ../year in PYTHONPATH. A run continues after a find.
"""

import contextlib
import sys
import traceback
from collections.abc import Callable

from bed import DEPLOY_FRONT, finds, owner, report
from browser import check_browser
from held import check_held
from hosts import Failure, say, wipe_disk
from idle import check_idle
from owner import publish_names
from ports import check_ports
from speed import check_speed
from traffic import ECHOES, check_bursts, check_traffic

# The browser comes last, because it leaves a host dead.
ON_THREE_HOSTS = {
    "idle": check_idle,
    "speed": check_speed,
    "held": check_held,
    "traffic": check_traffic,
    "bursts": check_bursts,
    "browser": check_browser,
}
PARTS = ["ports", *ON_THREE_HOSTS]


def attempt(name: str, act: Callable[[], None]) -> bool:
    say(f"== {name}")
    try:
        act()
    except Exception as error:
        traceback.print_exc()
        report(f"{name} ended early: {error}")
        for command in ("status", "instances", "why front", "logs front | tail -n 30", "logs front-issuer | tail -n 30"):
            with contextlib.suppress(Failure):
                print(owner.quorate(command), flush=True)
        return False
    return True


def set_up() -> None:
    owner.form_cluster()
    owner.quorate(DEPLOY_FRONT)


def main() -> None:
    # The idle cost means something only for a release build, and its services would disturb the other parts.
    chosen = sys.argv[1:] or [name for name in PARTS if name != "idle"]
    if not set(chosen) <= set(PARTS):
        sys.exit(f"the parts are {', '.join(PARTS)}")
    later = [name for name in ON_THREE_HOSTS if name in chosen]
    publish_names(("fast", "ledger", "chat", "page", "idle", "tiny", *ECHOES))
    if "ports" in chosen:
        attempt("ports", check_ports)
        if later:
            owner.power_off(1)
            wipe_disk(1)
            owner.power_on(1)
    if later and attempt("three hosts", set_up):
        for name in later:
            attempt(name, ON_THREE_HOSTS[name])
    say(f"{len(finds)} finds")
    sys.exit("\n".join(finds) or 0)


if __name__ == "__main__":
    main()
