#!/usr/bin/python3
"""A Django application is cloned: main.py GUIDES PARTS_FOLDER PART[:SIZE],..

It runs on the client's network, with .., ../year and ../laptop in PYTHONPATH. An empty list means all parts. A run continues
with the next part after a find or a failed command.

The word `hold` keeps the site up, and takes further lists from the file `again` in the shared folder. It then reads the parts
anew from the checkout. In such a list, `install:PROGRAM` gives all nodes another build, and `end` removes the site.
"""

import contextlib
import importlib
import shutil
import sys
import time
import traceback
from pathlib import Path

import internet
import listeners
from bed import Bed
from hosts import SHARED, Failure, await_true, say
from reader import prepare_reader

# Each part is the function `run` of a module. `deaths` comes last, because it adds two hosts.
PARTS = {"brief": "brief", "seal": "seal", "rehearsal": "rehearsal", "proof": "proof", "speed": "large", "deaths": "deaths"}


def read_list(text: str) -> list[list[str]]:
    chosen = [part.split(":", 1) for part in text.replace(",", " ").split()]
    if unknown := {name for name, *_ in chosen} - {*PARTS, "hold", "install", "end"}:
        raise Failure(f"there is no part {', '.join(sorted(unknown))}; the parts are {', '.join(PARTS)} and hold")
    return chosen


def print_diagnosis(bed: Bed) -> None:
    commands = ["services", "events | tail -n 15"]
    with contextlib.suppress(Failure):
        commands += [f"{verb} {clone} | tail -n 30" for clone in bed.read_clones() for verb in ("why", "logs --group")]
    for command in commands:
        with contextlib.suppress(Failure):
            print(bed.run(f"timeout 20 quorate {command}").text, flush=True)


def run_part(bed: Bed, name: str, *words: str) -> None:
    say(f"== {' '.join([name, *words])}")
    began, before = time.time(), len(bed.finds)
    try:
        if name == "install":
            bed.install(*words)
        else:
            bed.reset()
            importlib.reload(importlib.import_module(PARTS[name])).run(bed, *map(int, words))
    except Exception as error:
        traceback.print_exc()
        bed.report(f"{name} has ended early: {error!r:.400}")
        print_diagnosis(bed)
    say(f"== {name}: {len(bed.finds) - before} finds in {time.time() - began:.0f} s")


def hold(bed: Bed, sources: Path) -> None:
    request = SHARED / "again"
    while True:
        say(f"== the site is held: echo install:PROGRAM,seal >{request}, or echo end; {SHARED}/site.sh on 1 quorate status")
        text = await_true("there is a list", lambda: request.exists() and request.read_text().strip(), float("inf"), 0.3)
        request.unlink()
        shutil.copytree(sources, SHARED / "clones", dirs_exist_ok=True)
        try:
            chosen = read_list(text)
        except Failure as failure:
            say(str(failure))
            continue
        for name, *words in chosen:
            if name == "end":
                return
            if name != "hold":
                run_part(bed, name, *words)


def main() -> None:
    guides, parts_folder, named = sys.argv[1:]
    chosen = read_list(named or ",".join(name for name in PARTS if name != "brief"))
    internet.IMAGES |= {"django": ("5.2", "django.tar"), "notes-postgres": ("latest", "postgres.tar")}
    listeners.listen_outside()
    bed = Bed(prepare_reader(guides, parts_folder))
    try:
        bed.set_up()
    except Failure:
        print_diagnosis(bed)
        raise
    for name, *words in chosen:
        if name == "hold":
            hold(bed, Path(guides).parent.parent / "tests/hosts/site/files/clones")
        elif name != "end":
            run_part(bed, name, *words)
    say(f"{len(bed.finds)} finds")
    sys.exit("\n".join(bed.finds) or 0)


if __name__ == "__main__":
    main()
