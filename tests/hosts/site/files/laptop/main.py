#!/usr/bin/python3
"""Follows docs/start.md from a laptop: main.py PAGE PARTS_FOLDER PART,..

It runs on the client's network, with ../year in PYTHONPATH. An empty list means all parts. `start` always runs, and `speed` and
`grow` imply `join`. A run continues after a find in any part but `start` and `join`.
"""

import contextlib
import shutil
import sys
import traceback
from pathlib import Path

from growth import join, lose_first_host
from hosts import SHARED, Failure, say
from one_host import leave, open_console, release_with_key, start
from page import Page
from reader import Reader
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
    page, folder, named = sys.argv[1:]
    chosen = choose_parts(named)
    shutil.copytree(f"{folder}/site-laptop", SHARED / "site-laptop")
    shutil.copy(f"{folder}/site/images/busybox.tar", SHARED)
    (SHARED / "backups").mkdir()
    (SHARED / "hosts").write_text("127.0.0.1 localhost\n")
    reader = Reader(Page(Path(page)))
    failed = []
    for name in chosen:
        say(f"== {name}")
        try:
            PARTS[name](reader)
        except Exception:
            traceback.print_exc()
            failed.append(name)
            for command in ("status", "instances", "why shop", "why db", "why front", "logs shop-web | tail -n 30"):
                with contextlib.suppress(Failure):
                    print(reader.owner.quorate(command), flush=True)
            if name in ("start", "join"):
                break
    say("== the end")
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
