#!/usr/bin/python3
"""One site lives through drawn steps, and is never reset: main.py SEED COUNT|STEP,..

It runs on the client's network. With an odd seed, the nodes talk through a tunnel. A run continues after a find for as
long as the site becomes whole again. Add a step in steps.py, and a check in checks.py. The steps of ending.py
always come last, so a COUNT of 0 takes only those.
"""

import contextlib
import os
import random
import sys
import threading
import time

import cloning  # noqa: F401 (It adds its steps to the deck.)
import visitors  # noqa: F401 (It adds its steps to the deck.)
from accounts import compare_downtime
from checks import CHECKS
from ending import ENDING
from hosts import HOSTS, Failure, say, type_on
from morning import MORNING, add_disk
from owner import OLD_PACKAGES, Owner
from project import APPLICATIONS
from steps import DECK
from turn import Turn
from upgrade import OLD_STEPS, upgrade
from witness import Witness

STEPS = DECK | MORNING | ({"upgrade": upgrade} if OLD_PACKAGES else {})


def draw_steps(seed, count):
    """Deals from a shuffled deck, so that every step comes once before any comes again."""
    draw = random.Random(seed)
    names = [*draw.sample(OLD_STEPS, min(count // 3, len(OLD_STEPS))), "upgrade"] if OLD_PACKAGES else []
    while len(names) < count:
        names += draw.sample(sorted(DECK), len(DECK))
    return names[:count]


def print_diagnosis(owner: Owner) -> None:
    commands = ["status", "nodes", "instances", "state", "backups", "events | tail -n 40"]
    with contextlib.suppress(Failure):
        for row in owner.ask("services")["items"]:
            if row["replicas"]["healthy"] < row["replicas"]["wanted"]:
                commands += [f"why {row['name']}", f"logs {row['name']} | tail -n 20"]
    lines = [(owner.choose_desk(), f"timeout 15 quorate {command}") for command in commands]
    lines += [(host, "journalctl -u quorate -n 30 -o cat --no-pager") for host in HOSTS]
    for host, line in lines:
        with contextlib.suppress(Failure):
            print(f"host {host}$ {line}", type_on(host, f"{line} || true"), sep="\n", flush=True)


def attempt(turn, act):
    try:
        act(turn)
    except Failure as failure:
        turn.report(str(failure))
        print_diagnosis(turn.owner)
        return False
    return True


def judge(turn):
    for check in CHECKS:
        for find in check(turn):
            turn.report(find)


def describe_cost(turn):
    parts = []
    for name in APPLICATIONS:
        if failed := sum(sent >= turn.began for sent in turn.witness.failures[name]):
            pause = max(end - start for start, end in turn.witness.list_pauses(name, turn.began))
            parts.append(f"{name} failed {failed} requests and paused for {pause:.0f} s")
    return f"  {time.time() - turn.began:.0f} s at a load of {os.getloadavg()[0]:.0f}; {', '.join(parts) or 'no request failed'}"


def live(seed, drawn, owner):
    """Takes the steps, and returns whether the judge found nothing."""
    witness = Witness()
    if not attempt(Turn(0, None, owner, witness), Turn.settle):
        return False
    turns = []
    names = [*drawn, *ENDING]
    for number, name in enumerate(names, 1):
        say(f"step {number}: {name}")
        turn = Turn(number, random.Random(f"{seed}/{number}"), owner, witness)
        turns.append(turn)
        if not attempt(turn, (STEPS | ENDING)[name]) and name in (*ENDING, "upgrade"):
            break
        is_usable = attempt(turn, Turn.settle)
        attempt(turn, judge)
        if name not in ENDING and not owner.is_on_old_release:
            attempt(turn, compare_downtime)
        say(describe_cost(turn))
        if not is_usable:
            break
    finds = sum(len(turn.finds) for turn in turns)
    writes = sum(map(len, witness.writes.values()))
    say(f"seed {seed}: {len(turns)} of {len(names)} steps, {writes} acknowledged writes, {finds} finds")
    if finds:
        for turn, name in zip(turns, names, strict=False):
            print(f"{turn.number:3} {name}", *turn.finds, sep="\n      WRONG ")
        form = "upgrade" if OLD_PACKAGES else "year"
        print(f"Repeat it with: tests/long.sh site {form} {seed} {','.join(drawn[: len(turns)]) or 0}")
    return not finds


def give_up(failure):
    """A witness that has died would see no fault, so it ends the run."""
    threading.__excepthook__(failure)
    os._exit(1)


def main():
    seed = int(sys.argv[1])
    names = draw_steps(seed, int(sys.argv[2])) if sys.argv[2].isdigit() else sys.argv[2].split(",")
    if unknown := set(names) - set(STEPS):
        sys.exit(f"There is no step {', '.join(sorted(unknown))}. The steps are: {', '.join(STEPS)}")
    if OLD_PACKAGES and "upgrade" not in names:
        names.append("upgrade")
    if "growing_disk" in names:
        if {"revert_host", "replace_host"} & set(names):
            sys.exit("growing_disk needs a disk that revert_host and replace_host do not handle.")
        add_disk()
    threading.excepthook = give_up
    owner = Owner(has_tunnel=seed % 2 == 1)
    say(f"seed {seed}, {'with' if owner.has_tunnel else 'without'} a tunnel: {','.join(names)}")
    try:
        owner.set_up()
    except Failure:
        print_diagnosis(owner)
        raise
    sys.exit(0 if live(seed, names, owner) else 1)


if __name__ == "__main__":
    main()
