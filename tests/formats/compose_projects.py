"""Compares `quorate import` with `docker compose config` on drawn projects. Starts no container.

Usage: compose_projects.py QUORATE COMPOSE FIRST_SEED COUNT [FOLDER]. Fails on any difference, on a refusal without its
key and line, and if Quorate refuses more than a twentieth of what Compose accepts. FOLDER keeps the projects.
"""

import collections
import json
import re
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from compose_comparison import list_differences, run
from drawn_project import DrawnProject

QUORATE, COMPOSE, FIRST_SEED, COUNT, *KEPT = sys.argv[1:]
REFUSAL = re.compile(r"(?P<file>[^,]+), line (?P<line>\d+): (?P<key>[^ :]+): ")


def names_its_place(refusal: str, folder: Path) -> bool:
    """The key has to be on that line. An item of a list has its key above it."""
    found = REFUSAL.match(refusal)
    if not found:
        return False
    lines = (folder / found["file"]).read_text().splitlines()[: int(found["line"])]
    while len(lines) > 1 and re.match(r" *- ", lines[-1]) and not holds_key(lines[-1], found["key"]):
        lines.pop()
    return holds_key(lines[-1], found["key"]) or ("[" in found["key"] and holds_key("\n".join(lines), found["key"]))


def holds_key(text: str, key: str) -> bool:
    return re.sub(r"\[\d+\]", "", key).rsplit(".", 1)[-1] in text


def judge(seed: int, top: Path) -> tuple[str, str]:
    project = DrawnProject(seed, top / str(seed) / "shop")

    def call(*words: object) -> tuple[int, str, str]:
        done = run(*words, folder=project.folder, variables=project.shell)
        return done.returncode, done.stdout, done.stderr

    own_words = [QUORATE, "import", *project.options, *project.named]
    own_code, imported, refusal = call(*own_words, "-o", "json")
    code, printed, complaint = call(
        COMPOSE, *project.options, *(f"--file={it}" for it in project.named), "config", "--format=json"
    )
    called = f"{project.shell} {' '.join(own_words[1:])}"
    if own_code != 0:
        message = json.loads(refusal)["error"]["message"] if own_code == 2 else refusal
        if own_code != 2 or not all(names_its_place(line, project.folder) for line in message.splitlines()):
            return "wrong", f"{called}: no key and line in: {message}"
        # Compose prints a project without services, and then refuses to start it.
        return ("refused by both", "") if code != 0 or not json.loads(printed)["services"] else ("refused", message)
    if code != 0:
        return "wrong", f"{called}: only Compose refuses it: {complaint.splitlines()[-1]}"
    differences = list_differences(json.loads(imported), printed, lambda name: call(*own_words, "--print-config", name)[1])
    return ("wrong", "\n  ".join([called, *differences])) if differences else ("agreed", "")


counts: collections.Counter[str] = collections.Counter()
seeds = range(int(FIRST_SEED), int(FIRST_SEED) + int(COUNT))
with tempfile.TemporaryDirectory() as scratch, ThreadPoolExecutor(2) as pool:
    for seed, (verdict, details) in zip(
        seeds, pool.map(lambda it: judge(it, Path([*KEPT, scratch][0]).resolve()), seeds), strict=True
    ):
        counts[verdict] += 1
        if details:
            print(f"{verdict}: seed {seed}: {details}")
print(dict(counts))
sys.exit(counts["wrong"] > 0 or counts["refused"] * 20 > counts["agreed"] + counts["refused"])
