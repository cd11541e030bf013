#!/usr/bin/python3
"""A Django application owns its database, and goes back under load: main.py GUIDES PARTS_FOLDER PART[:WORD],..

It runs on the client's network, with .., ../year and ../laptop in PYTHONPATH. An empty list means all parts. A run continues
after a find, but not after a failed command.
"""

import contextlib
import sys

import internet
import parts
from bed import Bed
from hosts import Failure, say
from reader import prepare_reader

PARTS = {part.__name__: part for part in (parts.restores, parts.undo, parts.rotation, parts.locks, parts.death)}
ALL = "restores,undo,rotation,locks,death:primary,death:leader"


def main() -> None:
    guides, parts_folder, named = sys.argv[1:]
    chosen = [part.split(":") for part in (named or ALL).split(",")]
    if not {name for name, *_ in chosen} <= set(PARTS):
        sys.exit(f"the parts are {ALL}")
    internet.IMAGES["django"] = ("5.2", "django.tar")
    reader = prepare_reader(guides, parts_folder)
    try:
        bed = Bed(reader)
        for name, *words in chosen:
            say(f"== {' '.join([name, *words])}")
            PARTS[name](bed, *words)
    except Failure:
        for command in ("status", "why shop", "state shop", "why db", "events | tail -n 30", "logs shop | tail -n 30"):
            with contextlib.suppress(Failure):
                print(reader.owner.quorate(command), flush=True)
        raise
    say(f"{len(bed.shop.uploader.uploads)} uploads to the shop, {len(bed.finds)} finds")
    sys.exit("\n".join(bed.finds) or 0)


if __name__ == "__main__":
    main()
