"""Compares `quorate import` with `docker compose config` on every Compose file below a folder. Starts no container.

Usage: compose_files.py QUORATE COMPOSE FOLDER PERCENT FAILOVER_PERCENT. Fails on any difference, on a refusal without a
line, if fewer than PERCENT of the files whose services all have images are imported, or if fewer than FAILOVER_PERCENT
of those can fail over once they have x-quorate and --folders-as-volumes.
"""

import collections
import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import yaml
from dotenv import dotenv_values

QUORATE, COMPOSE, FOLDER, PERCENT, FAILOVER_PERCENT = sys.argv[1:]
Mapping = dict[str, Any]
SAME_KEYS = ["image", "command", "entrypoint", "user", "working_dir", "hostname", "pid"]
SAME_SETS = ["cap_add", "cap_drop", "dns", "group_add", "security_opt", "extra_hosts"]
# The samples put this word into every value that must not leave its env_file.
SECRET = "hunter2"
ASSIGNMENT = re.compile(r"""([^=]+)=(?:'([^']*)'|"((?:\\.|[^"\\])*)")\n""", re.DOTALL)


def run(*words: object, text: str = "") -> subprocess.CompletedProcess[str]:
    environment = {"HOME": "/home/ann", "PATH": "/usr/bin:/bin"}
    return subprocess.run(list(map(str, words)), input=text, env=environment, capture_output=True, text=True, check=False)


def describe_common(keys: Mapping) -> Mapping:
    """Describes the keys that have the same name in both files."""
    described = {key: keys.get(key) or None for key in SAME_KEYS}
    described |= {key: str(keys.get(key)).lower() == "true" for key in ["init", "read_only", "privileged"]}
    described |= {key: {str(item).replace("=", ":") for item in keys.get(key, [])} for key in SAME_SETS}
    for key in ["labels", "sysctls"]:
        described[key] = {name: str("" if it is None else it).lower() for name, it in keys.get(key, {}).items()}
    limits = {name: it if isinstance(it, dict) else {"soft": it, "hard": it} for name, it in keys.get("ulimits", {}).items()}
    described["ulimits"] = {name: (it.get("soft", 0), it.get("hard", 0)) for name, it in limits.items()}
    described["user"] = str(described["user"])
    return described


def describe_theirs(service: Mapping, project: Mapping) -> Mapping:
    ports = [] if service.get("network_mode") == "host" else service.get("ports", [])
    if service.get("network_mode", "bridge") == "bridge":
        # The import gives each exposed TCP port an automatic one.
        exposed = {str(port).removesuffix("/tcp") for port in service.get("expose", [])}
        exposed -= {str(port["target"]) for port in ports if port["protocol"] == "tcp"}
        ports = ports + [{"target": port, "protocol": "tcp"} for port in exposed if port.isdigit()]
    mounts = [it for name in service.get("volumes_from", []) for it in project["services"][name.split(":")[0]].get("volumes", [])]
    mounts = [it for it in mounts if it["type"] != "tmpfs"] + service.get("volumes", [])
    targets = [it["target"] for it in mounts] + [it.split(":")[0] for it in service.get("tmpfs", [])]
    for section, folder in [("secrets", "/run/secrets"), ("configs", "/")]:
        targets += [Path(folder, it.get("target", it["source"])) for it in service.get(section, [])]
    check = service.get("healthcheck", {})
    kind, *test = ["NONE"] if check.get("disable") else check.get("test", ["NONE"])
    return describe_common(service) | {
        "variables": {name: value for name, value in service.get("environment", {}).items() if value is not None},
        "ports": {(it.get("host_ip", ""), read_published(it), str(it["target"]), it["protocol"]) for it in ports},
        "targets": set(map(Path, targets)),
        "devices": {(it["source"], it["target"]) for it in service.get("devices", [])},
        "test": ["/bin/sh", "-c"] * (kind == "CMD-SHELL") + test,
    }


def read_published(port: Mapping) -> str:
    """Of a range, the import takes the first port and says so."""
    first = port.get("published", "0").split("-")[0]
    return "auto" if first == "0" else first


def split_port(text: str) -> tuple[str, ...]:
    numbers, _, protocol = text.partition("/")
    address, host, container = ["", *numbers.rsplit(":", 2)][-3:]
    return address.strip("[]"), host, container, protocol or "tcp"


def read_variables(config: Mapping, paths: list[Path]) -> Mapping:
    if not config["generated"]:
        # env_files.py shows that a node reads a file as python-dotenv does.
        return dotenv_values(config["file"])
    lines = ASSIGNMENT.findall(run(QUORATE, "import", "--print-config", config["name"], *paths).stdout)
    return {name: plain + re.sub(r"\\(.)", lambda it: it[1].replace("r", "\r"), escaped) for name, plain, escaped in lines}


def describe_own(service: Mapping, imported: Mapping, paths: list[Path]) -> Mapping:
    spec = service["spec"]
    configs = {config["name"]: config for config in imported["configs"]}
    variables: Mapping = {}
    targets = [it.split(":")[0] for it in spec.get("tmpfs", [])]
    for config in service.get("configs", []):
        if config.get("as") == "env":
            variables |= read_variables(configs[config["name"]], paths)
        else:
            targets.append(config["path"])
    for mount in spec.get("mounts", []) + spec.get("volumes", []):
        targets.append(mount.get("target") if isinstance(mount, dict) else mount.split(":")[1])
    devices = [[part for part in it.split(":") if part.startswith("/")] for it in spec.get("devices", [])]
    return describe_common(spec) | {
        "variables": variables | spec.get("environment", {}),
        "ports": set(map(split_port, spec.get("ports", []))),
        "targets": set(map(Path, filter(None, targets))),
        "devices": {(parts[0], parts[-1]) for parts in devices},
        "test": service["health"].get("exec", {}).get("command", []),
    }


def list_differences(imported: Mapping, project: Mapping, paths: list[Path]) -> list[str]:
    group = project["name"]
    own = {}
    for service in yaml.safe_load_all(imported["text"]):
        if "stack" in service:
            continue
        # The first alias is the name in the Compose file, even if the service's own name had to be shortened.
        name = service["spec"].get("aliases", [service["name"].removeprefix(f"{group}-")])[0]
        own[name] = describe_own(service, imported, paths)
    theirs = {name: describe_theirs(it, project) for name, it in project["services"].items()}
    if own.keys() != theirs.keys():
        return [f"the services are {list(own)}, not {list(theirs)}"]
    pairs = [(f"{name}: {key}", value, theirs[name][key]) for name in own for key, value in own[name].items()]
    return [f"{what} is {value}, not {expected}" for what, value, expected in pairs if value != expected]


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
    # Compose doubles each dollar sign, so that its output can be read again.
    differences = list_differences(imported, json.loads(theirs.stdout.replace("$$", "$")), paths)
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
