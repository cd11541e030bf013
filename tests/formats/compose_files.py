"""Compares `quorate import` with `docker compose config` on every Compose file below a folder. Starts no container.

Usage: compose_files.py QUORATE COMPOSE FOLDER PERCENT FAILOVER_PERCENT. Fails on any difference, on a refusal without a
line, if fewer than PERCENT of the files whose services all have images are imported, or if fewer than FAILOVER_PERCENT
of those can fail over once they have x-quorate and --folders-as-volumes.
"""

import collections
import json
import re
import sys
import tempfile
from pathlib import Path

import yaml
from compose_comparison import list_differences, run

QUORATE, COMPOSE, FOLDER, PERCENT, FAILOVER_PERCENT = sys.argv[1:]
# The samples put this word into every value that must not leave its env_file.
SECRET = "hunter2"


def judge(paths: list[Path]) -> tuple[str, str]:
    own = run(QUORATE, "import", "-o", "json", *paths)
    theirs = run(COMPOSE, *(f"--file={it}" for it in paths), "config", "--format=json")
    if own.returncode != 0:
        if own.returncode != 2 or not re.search(r", line [1-9]", own.stderr):
            return "wrong", own.stderr
        services = yaml.load(paths[0].read_text(), yaml.BaseLoader).get("services", {})
        if any("build" in it and "image" not in it for it in services.values()):
            return "without an image", ""
        return "refused by both" if theirs.returncode else "refused", own.stderr
    if SECRET in own.stdout + own.stderr:
        return "wrong", f"a secret value is shown: {own.stdout}"
    imported = json.loads(own.stdout)
    checked = run(QUORATE, "check", "-", text=imported["text"])
    if checked.returncode != 0:
        return "wrong", checked.stderr
    if theirs.returncode != 0:
        return "refused by Compose only", theirs.stderr
    differences = list_differences(
        imported, theirs.stdout, lambda name: run(QUORATE, "import", "--print-config", name, *paths).stdout
    )
    return "wrong" if differences else "equal", "\n".join(differences)


def find_failover_obstacle(paths: list[Path]) -> str:
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as extension:
        print("services: {}\nx-quorate: {copies: 1, max_loss: 5m}", file=extension, flush=True)
        own = run(QUORATE, "import", "-o", "json", "--folders-as-volumes", *paths, extension.name)
    if own.returncode != 0:
        return str(json.loads(own.stderr)["error"]["message"])
    imported = json.loads(own.stdout)
    checked = run(QUORATE, "check", "-", text=imported["text"])
    if checked.returncode != 0:
        return checked.stderr
    for service in yaml.safe_load_all(imported["text"]):
        if any(it.startswith("node ==") for it in service.get("placement", {}).get("constraints", [])):
            return next((note for note in imported["notes"] if "runs only on" in note), f"{service['name']} is pinned")
        if "state" in service and (service["state"].get("copies"), service["state"].get("max_loss")) != (1, "5m"):
            return f"the data of {service['name']} have no copies"
    return ""


counts: collections.Counter[str] = collections.Counter()
failing_over = 0
for file in sorted(Path(FOLDER).rglob("*compose*.y*ml")):
    if ".override." not in file.name and ".github" not in file.parts:
        files = [file, *file.parent.glob(f"{file.stem}.override.y*ml")]
        verdict, details = judge(files)
        counts[verdict] += 1
        if details:
            print(f"{verdict}: {file}: {details.strip()}")
        if verdict == "equal" and (obstacle := find_failover_obstacle(files)):
            print(f"no failover: {file}: {obstacle.strip()}")
        elif verdict == "equal":
            failing_over += 1
percent = 100 * counts["equal"] / (counts.total() - counts["without an image"])
failover_percent = 100 * failing_over / max(counts["equal"], 1)
print(f"{dict(counts)}: {percent:.1f} % of the files with images are equal")
print(f"{failing_over} of these, or {failover_percent:.1f} %, can fail over")
sys.exit(counts["wrong"] > 0 or percent < float(PERCENT) or failover_percent < float(FAILOVER_PERCENT))
