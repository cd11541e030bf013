"""Compares the output of `quorate import` with that of `docker compose config`."""

import json
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml
from dotenv import dotenv_values

Mapping = dict[str, Any]
# Returns the content of a configuration that the import makes.
PrintConfig = Callable[[str], str]
SAME_KEYS = ["image", "command", "entrypoint", "user", "working_dir", "hostname", "pid"]
SAME_SETS = ["cap_add", "cap_drop", "dns", "group_add", "security_opt", "extra_hosts"]
ASSIGNMENT = re.compile(r"""([^=]+)=(?:'([^']*)'|"((?:\\.|[^"\\])*)")\n""", re.DOTALL)


def run(
    *words: object, text: str = "", folder: Path | None = None, variables: Mapping | None = None
) -> subprocess.CompletedProcess[str]:
    environment = {"HOME": "/home/ann", "PATH": "/usr/bin:/bin"} | (variables or {})
    return subprocess.run(
        list(map(str, words)), input=text, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )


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
        "mounts": {Path(it["target"]): describe_their_mount(it, project) for it in service.get("volumes", [])},
        "devices": {(it["source"], it["target"]) for it in service.get("devices", [])},
        "test": ["/bin/sh", "-c"] * (kind == "CMD-SHELL") + test,
    }


def describe_their_mount(mount: Mapping, project: Mapping) -> tuple[str, bool]:
    """Returns the source, and whether the mount is read-only. An anonymous volume and a tmpfs have no source."""
    source = mount.get("source", "")
    if mount["type"] == "volume" and source and project["volumes"][source].get("external"):
        source = project["volumes"][source]["name"]
    return source.rstrip("/"), mount.get("read_only", False)


def describe_own_mounts(service: Mapping, configs: Mapping, owner: Mapping) -> dict[Path, tuple[str, bool | None]]:
    """A file that the import ships is always read-only, and a note says so."""
    spec = service["spec"]
    declared = {it["name"]: "" if it.get("per_instance") else it.get("alias", it["name"]) for it in owner.get("volumes", [])}
    mounts: dict[Path, tuple[str, bool | None]] = {}
    for text in spec.get("tmpfs", []):
        target, _, options = text.partition(":")
        mounts[Path(target)] = "", "ro" in options.split(",")
    for config in service.get("configs", []):
        if "path" in config and config["name"] in configs:
            mounts[Path(config["path"])] = configs[config["name"]]["file"], None
    for mount in spec.get("mounts", []):
        if isinstance(mount, str):
            source, target, *options = mount.split(":")
            mount = {"source": source, "target": target, "read_only": options == ["ro"]}
        mounts[Path(mount["target"])] = mount["source"], mount["read_only"]
    for volume in spec.get("volumes", []):
        mounts[Path(volume["target"])] = declared.get(volume["name"], volume["name"]), volume.get("read_only", False)
    return mounts


def read_published(port: Mapping) -> str:
    """Of a range, the import takes the first port and says so."""
    first = port.get("published", "0").split("-")[0]
    return "auto" if first == "0" else first


def split_port(text: str) -> tuple[str, ...]:
    numbers, _, protocol = text.partition("/")
    address, host, container = ["", *numbers.rsplit(":", 2)][-3:]
    return address.strip("[]"), host, container, protocol or "tcp"


def read_variables(config: Mapping, print_config: PrintConfig) -> Mapping:
    if not config["generated"]:
        # env_files.py shows that a node reads a file as python-dotenv does.
        return dotenv_values(config["file"])
    lines = ASSIGNMENT.findall(print_config(config["name"]))
    return {name: plain + re.sub(r"\\(.)", lambda it: it[1].replace("r", "\r"), escaped) for name, plain, escaped in lines}


def describe_own(service: Mapping, imported: Mapping, print_config: PrintConfig) -> Mapping:
    spec = service["spec"]
    configs = {config["name"]: config for config in imported["configs"]}
    variables: Mapping = {}
    targets = [it.split(":")[0] for it in spec.get("tmpfs", [])]
    for config in service.get("configs", []):
        if config.get("as") == "env":
            variables |= read_variables(configs[config["name"]], print_config)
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


def list_differences(imported: Mapping, printed: str, print_config: PrintConfig) -> list[str]:
    # Compose doubles each dollar sign, so that its output can be read again.
    project = json.loads(printed.replace("$$", "$"))
    group = project["name"]
    own = {}
    mounts = {}
    services = list(yaml.safe_load_all(imported["text"]))
    owner: Mapping = next((it["stack"] for it in services if "stack" in it), {})
    for service in services:
        if "stack" in service:
            continue
        # The first alias is the name in the Compose file, even if the service's own name had to be shortened.
        name = service["spec"].get("aliases", [service["name"].removeprefix(f"{group}-")])[0]
        own[name] = describe_own(service, imported, print_config)
        mounts[name] = describe_own_mounts(service, {it["name"]: it for it in imported["configs"]}, owner)
        if service["group"] != group:
            return [f"the project is {service['group']}, not {group}"]
    theirs = {name: describe_theirs(it, project) for name, it in project["services"].items()}
    if own.keys() != theirs.keys():
        return [f"the services are {list(own)}, not {list(theirs)}"]
    pairs = [(f"{name}: {key}", value, theirs[name][key]) for name in own for key, value in own[name].items()]
    for name, service in theirs.items():
        for target, (source, is_read_only) in service["mounts"].items():
            own_source, own_mode = mounts[name].get(target, (None, None))
            pairs.append((f"{name}: the source of {target}", own_source, source))
            pairs.append((f"{name}: read_only of {target}", is_read_only if own_mode is None else own_mode, is_read_only))
    return [f"{what} is {value}, not {expected}" for what, value, expected in pairs if value != expected]
