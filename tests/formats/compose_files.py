"""Compares `quorate import` with `docker compose config` on every Compose file below a folder. Starts no container.

Usage: compose_files.py QUORATE COMPOSE FOLDER PERCENT. Fails on any difference, on a refusal without a line, and if
fewer than PERCENT of the files whose services all have images are imported.
"""

import collections
import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml
from dotenv import dotenv_values

QUORATE, COMPOSE, FOLDER, PERCENT = sys.argv[1:]
Mapping = dict[str, Any]


def run(*words: object, text: str = "") -> subprocess.CompletedProcess[str]:
    environment = {"HOME": "/home/ann", "PATH": "/usr/bin:/bin"}
    return subprocess.run(list(map(str, words)), input=text, env=environment, capture_output=True, text=True, check=False)


def describe_theirs(service: Mapping) -> Mapping:
    ports = [] if service.get("network_mode") == "host" else service.get("ports", [])
    return {
        "image": service["image"],
        "command": service.get("command") or [],
        "entrypoint": service.get("entrypoint") or [],
        "variables": {name: value for name, value in service.get("environment", {}).items() if value is not None},
        "ports": {(it.get("host_ip", ""), it.get("published", "auto"), str(it["target"]), it["protocol"]) for it in ports},
    }


def split_port(text: str) -> tuple[str, ...]:
    numbers, _, protocol = text.partition("/")
    address, host, container = ["", *numbers.rsplit(":", 2)][-3:]
    return address.strip("[]"), host, container, protocol or "tcp"


def describe_own(service: Mapping, files: Mapping) -> Mapping:
    spec = service["spec"]
    variables: Mapping = {}
    for config in service.get("configs", []):
        if config.get("as") == "env":
            # env_files.py shows that a node reads a file as python-dotenv does.
            variables |= dotenv_values(files[config["name"]])
    return {
        "image": spec["image"],
        "command": spec.get("command", []),
        "entrypoint": spec.get("entrypoint", []),
        "variables": variables | spec.get("environment", {}),
        "ports": set(map(split_port, spec.get("ports", []))),
    }


def list_differences(imported: Mapping, project: Mapping) -> list[str]:
    files = {config["name"]: config["file"] for config in imported["configs"]}
    own = {it["name"]: describe_own(it, files) for it in yaml.safe_load_all(imported["text"])}
    group = project["name"]
    theirs = {name if name == group else f"{group}-{name}": describe_theirs(it) for name, it in project["services"].items()}
    if own.keys() != theirs.keys():
        return [f"the services are {list(own)}, not {list(theirs)}"]
    pairs = [(f"{name}: {key}", value, theirs[name][key]) for name in own for key, value in own[name].items()]
    return [f"{what} is {value}, not {expected}" for what, value, expected in pairs if value != expected]


def judge(path: Path) -> tuple[str, str]:
    paths = [path, *path.parent.glob(f"{path.stem}.override.y*ml")]
    own = run(QUORATE, "import", "-o", "json", *paths)
    theirs = run(COMPOSE, *(f"--file={it}" for it in paths), "config", "--format=json")
    if own.returncode != 0:
        if own.returncode != 2 or not re.search(r", line [1-9]", own.stderr):
            return "wrong", own.stderr
        if any("build" in it and "image" not in it for it in yaml.safe_load(path.read_text())["services"].values()):
            return "without an image", ""
        return "refused by both" if theirs.returncode else "refused", own.stderr
    imported = json.loads(own.stdout)
    checked = run(QUORATE, "check", "-", text=imported["text"])
    if checked.returncode != 0:
        return "wrong", checked.stderr
    if theirs.returncode != 0:
        return "refused by Compose only", theirs.stderr
    # Compose doubles each dollar sign, so that its output can be read again.
    differences = list_differences(imported, json.loads(theirs.stdout.replace("$$", "$")))
    return "wrong" if differences else "equal", "\n".join(differences)


counts: collections.Counter[str] = collections.Counter()
for file in sorted(Path(FOLDER).rglob("*compose*.y*ml")):
    if ".override." not in file.name and ".github" not in file.parts:
        verdict, details = judge(file)
        counts[verdict] += 1
        if details:
            print(f"{verdict}: {file}: {details.strip()}")
percent = 100 * counts["equal"] / (counts.total() - counts["without an image"])
print(f"{dict(counts)}: {percent:.1f} % of the files with images are equal")
sys.exit(counts["wrong"] > 0 or percent < float(PERCENT))
