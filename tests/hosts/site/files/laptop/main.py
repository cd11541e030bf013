#!/usr/bin/python3
"""Follows the guides from a laptop: main.py GUIDES PARTS_FOLDER PART,..

It runs on the client's network, with ../year in PYTHONPATH. An empty list means all parts. `start` always runs, and `speed` and
`grow` imply `join`. A run continues after a find in any part but `start` and `join`.

The list `guides,NAME,..` follows whole guides instead. That run continues after wrong output, but not after a failed command.
The list `hold` leaves the guides to a person.
"""

import contextlib
import doctest
import sys
import traceback

import transcript
from by_hand import hold
from growth import join, lose_first_host
from guides import choose_guides, follow_guide
from hosts import Failure, say
from one_host import leave, open_console, release_with_key, start
from reader import prepare_reader
from speed import measure_releases

PARTS = {
    "start": start,
    "key": release_with_key,
    "console": open_console,
    "join": join,
    "speed": measure_releases,
    "grow": lose_first_host,
    "leave": leave,
}


def choose_parts(named: str) -> list[str]:
    chosen = {"start", *(named.split(",") if named else PARTS)}
    if not chosen <= set(PARTS):
        sys.exit(f"the parts are {', '.join(PARTS)}")
    if chosen & {"speed", "grow"}:
        chosen.add("join")
    return [name for name in PARTS if name in chosen]


def main() -> None:
    assert not doctest.testmod(transcript).failed, "the comparison is broken"
    guides, parts_folder, named = sys.argv[1:]
    if named == "hold":
        hold(prepare_reader(guides, parts_folder))
        return
    first, *others = named.split(",")
    follows_guides = first == "guides"
    chosen = choose_guides(others) if follows_guides else choose_parts(named)
    reader = prepare_reader(guides, parts_folder)
    failed = []
    for name in chosen:
        say(f"== {name}")
        try:
            if follows_guides:
                follow_guide(reader, name)
            else:
                PARTS[name](reader)
        except Exception:
            traceback.print_exc()
            failed.append(name)
            for command in ("status", "instances", "why shop", "why db", "why front", "logs shop-web | tail -n 30"):
                with contextlib.suppress(Failure):
                    print(reader.owner.quorate(command), flush=True)
            if follows_guides or name in ("start", "join"):
                break
    say("== the end")
    failed += reader.differences
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
