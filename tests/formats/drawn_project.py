"""Draws a Compose project with override files, `include`, `extends`, profiles and variables. A few have a mistake."""

import os
import random
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

Mapping = dict[str, Any]
MAIN_NAMES = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"]
OVERRIDE_NAMES = [name.replace(".", ".override.") for name in MAIN_NAMES]
VARIABLES = ["TAG", "MODE", "DIR", "EMPTY", "UNSET"]
FORMS = ["$%s", "${%s}", "${%s:-one}", "${%s-two}", "${%s:+three}", "${%s+four}", "${%s:-${MODE:-five}}", "$$%s", "a-${%s}-b"]
PROFILES = ["debug", "tools"]
TARGETS = ["/data", "/cache", "/etc/app.conf", "/srv/www"]


@dataclass
class Tagged:
    tag: str
    value: Any


class MergeKey(str):
    """YAML's `<<`."""


class Dumper(yaml.SafeDumper):
    def represent_tagged(self, tagged: Tagged) -> yaml.Node:
        node = self.represent_data(tagged.value)
        node.tag = tagged.tag
        return node


Dumper.add_representer(Tagged, Dumper.represent_tagged)
Dumper.add_representer(MergeKey, lambda dumper, _: dumper.represent_scalar("tag:yaml.org,2002:merge", "<<"))


class DrawnProject:
    """Writes the project into `folder`, where both programs are started."""

    def __init__(self, seed: int, folder: Path) -> None:
        self.random = random.Random(seed)
        self.folder = folder
        self.count = 0
        self.pairs: set[tuple[str, Any]] = set()
        # The services so far. Each depends only on earlier ones.
        self.services: list[str] = []
        # The files that the command line names, its other options, and the variables of its shell.
        self.named: list[str] = []
        self.options: list[str] = []
        self.shell = {name: f"shell-{name.lower()}" for name in VARIABLES[:3] if self.happens(0.15)}
        self.write_project()

    def happens(self, chance: float) -> bool:
        return self.random.random() < chance

    def make_name(self, stem: str) -> str:
        self.count += 1
        return f"{stem}{self.count}"

    def draw_some(self, choices: list[Any], most: int) -> list[Any]:
        return self.random.sample(choices, self.random.randint(1, min(most, len(choices))))

    def write(self, path: Path, text: str) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def write_yaml(self, path: Path, *documents: Mapping) -> None:
        self.write(
            path, yaml.dump_all(documents, Dumper=Dumper, sort_keys=False, default_flow_style=self.random.choice([False, None]))
        )

    def write_variables(self, path: Path, names: list[str], settings: Mapping | None = None) -> None:
        lines = [f"{name}={value}" for name, value in (settings or {}).items()]
        for name in self.draw_some(names, 4):
            word = self.make_name("value")
            forms = [word, f"'{word}$MODE'", f'"{word}${{TAG:-none}}"', f"{word}${{MODE:-none}} # remark"]
            value = "" if name == "EMPTY" else word if name in ("TAG", "DIR") else self.random.choice(forms)
            lines.append(f"{'export ' * self.happens(0.1)}{name}={value}")
        self.write(path, "\n".join(lines) + "\n")

    def draw_text(self) -> str:
        if self.happens(0.004):
            return self.random.choice(["${UNSET:?is needed}", "${TAG", "${TAG/a/b}"])
        return self.random.choice(FORMS) % self.random.choice(VARIABLES) if self.happens(0.5) else self.make_name("word")

    def draw_command(self) -> Any:
        words = [self.make_name("run"), *(self.draw_text() for _ in range(self.random.randint(0, 2)))]
        return self.random.choice([words, words, " ".join(words), " ".join(f'"{it} x"' for it in words), None])

    def draw_pairs(self, names: list[str]) -> Any:
        pairs: Mapping = {}
        for name in self.draw_some(names, 3):
            word = self.make_name("own")
            value = self.random.choice([f"{word}{self.draw_text()}", f"{word}{self.draw_text()}", None, self.count, ""])
            # Compose drops an entry that repeats an earlier one, even if another value came between. Quorate takes the last.
            pairs[name] = word if (name, value) in self.pairs else value
            self.pairs.add((name, value))
        return pairs if self.happens(0.5) else [name if it is None else f"{name}={it}" for name, it in pairs.items()]

    def draw_env_file(self, base: Path) -> Any:
        path = self.random.choice(["a.env", "./b.env", "env/c.env"])
        if self.happens(0.15):
            return {"path": "missing.env", "required": self.happens(0.05)}
        if not (base / path).exists():
            self.write_variables(base / path, ["A", "B", "C", "MODE"])
        return path if self.happens(0.8) else {"path": path}

    def draw_mount(self, target: str, base: Path) -> Any:
        self.write(base / "app.conf", f"{base.name}\n")
        source = self.random.choice(["data", "logs", "", "./files", "../${DIR:-up}", "./app.conf", "/srv/${DIR:-x}", "~/files"])
        target += "/" * self.happens(0.05)
        kind = "bind" if "/" in source else "volume"
        if self.happens(0.7):
            return f"{source}:{target}{self.random.choice(['', '', ':ro', ':rw'])}" if source else target
        if self.happens(0.15):
            return {"type": "tmpfs", "target": target}
        return {"type": kind, "target": target} | ({"source": source, "read_only": self.happens(0.4)} if source else {})

    def draw_keys(self, base: Path, may_tag: bool) -> Mapping:
        """`base` is the folder in which the paths of the file begin."""
        makers: Mapping = {
            "image": lambda: f"{self.make_name('app')}:${{TAG:-1}}",
            "command": self.draw_command,
            "entrypoint": self.draw_command,
            "environment": lambda: self.draw_pairs(["A", "B", "C", "MODE", "UNSET"]),
            "labels": lambda: self.draw_pairs(["one", "two"]),
            "env_file": lambda: [self.draw_env_file(base) for _ in range(self.random.randint(1, 2))],
            "volumes": lambda: [self.draw_mount(target, base) for target in self.draw_some(TARGETS, 3)],
            "tmpfs": lambda: self.random.choice(["/run", ["/tmp"], ["/run", "/var/tmp:size=1m"]]),
            "working_dir": lambda: f"/{self.make_name('work')}",
            "cap_add": lambda: self.draw_some(["CHOWN", "KILL", "SETUID"], 2),
            "healthcheck": lambda: {
                "test": self.random.choice([["CMD", "check", self.draw_text()], f"check {self.draw_text()}"])
            },
        }
        names = self.draw_some([*makers, "environment", "volumes", "command"], 5)
        keys = {name: makers[name]() for name in names}
        for name in list(keys):
            if may_tag and name != "image" and keys[name] is not None and self.happens(0.15):
                keys[name] = self.random.choice([Tagged("!override", keys[name]), Tagged("!reset", None), Tagged("!reset", [])])
        if may_tag and isinstance(keys.get("environment"), dict) and self.happens(0.2):
            keys["environment"]["A"] = Tagged("!reset", None)
        if self.happens(0.12):
            keys["profiles"] = self.draw_some(PROFILES, 2)
        # Compose accepts this key. A misspelled one would not do, since Quorate does not read inactive services.
        if self.happens(0.003):
            keys["ipc"] = "host"
        return keys

    def draw_extends(self, base: Path, siblings: list[str], depth: int) -> Any:
        if siblings and self.happens(0.4):
            name = self.random.choice(siblings) if self.happens(0.98) else "nobody"
            return self.random.choice([name, {"service": name}])
        path = base / self.random.choice([".", "common", "../common"]) / f"{self.make_name('base')}.yaml"
        path = Path(os.path.normpath(path))
        services: Mapping = {}
        for name in ["first", "second"]:
            services[name] = self.draw_service(path.parent, list(services), depth + 1)
        self.write_yaml(path, {"services": services})
        return {"file": os.path.relpath(path, base), "service": self.random.choice(list(services))}

    def draw_service(self, base: Path, siblings: list[str], depth: int = 0) -> Mapping:
        if depth < 2 and self.happens(0.35):
            return {"extends": self.draw_extends(base, siblings, depth)} | self.draw_keys(base, may_tag=True)
        return {"image": "app:${TAG:-1}", "restart": "always"} | self.draw_keys(base, may_tag=False)

    def draw_include(self, base: Path, depth: int) -> Any:
        path = base / self.random.choice([".", self.make_name("part")]) / f"{self.make_name('included')}.yaml"
        item: Mapping = {"path": [os.path.relpath(path, base)]}
        own = path.parent
        # In an included file, Compose looks for these two in the folder where it was started.
        if depth == 0 and self.happens(0.3):
            own = base / self.make_name("root")
            own.mkdir(parents=True)
            item["project_directory"] = own.name
        if own != base and self.happens(0.6):
            self.write_variables(own / ".env", VARIABLES[:4])
        if depth == 0 and self.happens(0.3):
            item["env_file"] = f"{self.make_name('include')}.env"
            self.write_variables(base / item["env_file"], VARIABLES[:4])
        document = self.draw_document(own, depth + 1)
        self.write_yaml(path, document)
        if self.happens(0.25):
            item["path"].append(f"{self.make_name('later')}.yaml")
            self.write_yaml(base / item["path"][1], self.draw_override(own, list(document["services"])))
        return item["path"][0] if item == {"path": item["path"][:1]} and self.happens(0.7) else item

    def draw_document(self, base: Path, depth: int) -> Mapping:
        document: Mapping = {}
        if depth < 2 and self.happens(0.45 - 0.2 * depth):
            document["include"] = [self.draw_include(base, depth) for _ in range(self.random.randint(1, 2))]
        if self.happens(0.2):
            document["x-common"] = self.draw_keys(base, may_tag=False)
        services: Mapping = {}
        for _ in range(self.random.randint(1, 3 - depth)):
            service = self.draw_service(base, list(services))
            if "x-common" in document and self.happens(0.6):
                service = {MergeKey(): document["x-common"]} | service
            if self.services and self.happens(0.12):
                other = self.random.choice(self.services)
                service["depends_on"] = self.random.choice(
                    [[other], {other: {"condition": "service_started", "required": False}}]
                )
            services[self.make_name("web")] = service
        self.services += services
        return document | {"services": services, "volumes": {"data": {}, "logs": None}}

    def draw_override(self, base: Path, known: list[str]) -> Mapping:
        services = {name: self.draw_keys(base, may_tag=True) for name in self.draw_some(known, 3)}
        if self.happens(0.15):
            self.random.choice(list(services.values()))["extends"] = self.draw_extends(base, [], 1)
        if self.happens(0.2):
            services[self.make_name("added")] = self.draw_service(base, [])
        return {"services": services}

    def write_project(self) -> None:
        way = self.random.choice(["found", "found", "found", "named", "listed"])
        base = self.folder / ("deploy" if way != "found" and self.happens(0.5) else "")
        document = self.draw_document(base, 0)
        if self.happens(0.4):
            document = {"name": self.random.choice(["store", "store-${TAG:-x}"])} | document
        later = [self.draw_override(base, self.services)] if self.happens(0.1) else []
        main = base / self.random.choice(MAIN_NAMES)
        self.write_yaml(main, document, *later)
        files = [main]
        for name in self.random.sample(OVERRIDE_NAMES, self.random.choice([0, 1, 1, 1, 2])):
            self.write_yaml(base / name, self.draw_override(base, self.services))
            files += [base / name] * self.happens(0.7)
        other = self.folder / self.random.choice(MAIN_NAMES)
        if not other.exists() and self.happens(0.15):
            self.write_yaml(
                other, {"services": {name: {"image": "other"} for name in self.services}, "volumes": document["volumes"]}
            )
        paths = [str(file.relative_to(self.folder)) for file in files]
        settings: Mapping = {}
        if way == "named":
            self.named = paths
        elif way == "listed":
            self.random.choice([settings, settings, self.shell])["COMPOSE_FILE"] = ":".join(paths)
        if self.happens(0.3):
            self.random.choice([settings, self.shell])["COMPOSE_PROFILES"] = ",".join(self.draw_some([*PROFILES, "*"], 2))
        if self.happens(0.3):
            self.options += [f"--profile={name}" for name in self.draw_some(PROFILES, 2)]
        if settings or self.happens(0.7):
            self.write_variables(self.folder / ".env", VARIABLES[:4], settings)
        if base != self.folder and self.happens(0.6):
            self.write_variables(base / ".env", VARIABLES[:4])
        if "COMPOSE_FILE" not in settings and self.happens(0.15):
            for name in self.draw_some(["live.env", "more.env"], 2):
                self.write_variables(self.folder / name, VARIABLES[:4])
                self.options.append(f"--env-file={name}")
