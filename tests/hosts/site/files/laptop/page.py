"""Reads a guide as a list of steps, and writes their output back.

- In a `console` block, each line that begins with `$ ` is a command, and the lines below it are its output.
- A block after a paragraph that ends with `NAME`: is that file, or an edit of it if the block is a `diff`.
- The comment `<!-- site: NAME WORDS -->` calls a function of scenes.py. A `text` block directly below it has what that returns.
"""

import re
from dataclasses import dataclass
from pathlib import Path

PIECE = re.compile(
    r"^## (?P<title>[^\n]+)"
    r"|^```console\n(?P<console>.*?)^```"
    r"|^<!-- site: (?P<scene>[^\n]+) -->\n(?:\n```text\n(?P<shown>.*?)^```)?"
    r"|`(?P<name>[\w./-]+)`:\n\n```(?!console)(?P<language>\w+)\n(?P<content>.*?)^```",
    re.MULTILINE | re.DOTALL,
)
COMMAND = re.compile(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)


@dataclass
class Output:
    text: str
    span: tuple[int, int]


@dataclass
class Command:
    line: str
    output: Output


@dataclass
class Scene:
    line: str
    output: Output | None


@dataclass
class File:
    name: str
    content: str
    is_edit: bool

    def apply_to(self, text: str) -> str:
        lines = self.content.splitlines(keepends=True)
        before = "".join(line[1:] for line in lines if line[0] != "+")
        assert text.count(before) == 1, f"{self.name} does not have these lines once:\n{before}"
        return text.replace(before, "".join(line[1:] for line in lines if line[0] != "-"))


Step = Command | Scene | File


class Page:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.text = path.read_text()
        steps: list[Step] = []
        self.sections = {"": steps}
        for piece in PIECE.finditer(self.text):
            if piece["title"]:
                steps = self.sections.setdefault(piece["title"], [])
            elif piece["scene"]:
                output = None if piece["shown"] is None else Output(piece["shown"], piece.span("shown"))
                steps.append(Scene(piece["scene"], output))
            elif piece["name"]:
                steps.append(File(piece["name"], piece["content"], piece["language"] == "diff"))
            else:
                for command in COMMAND.finditer(self.text, *piece.span("console")):
                    steps.append(Command(command[1], Output(command[2], command.span(2))))
        assert "```" not in PIECE.sub("", self.text), f"{path.name} has a block that is no command, file or message"

    def list_steps(self, *titles: str) -> list[Step]:
        return [step for title in titles or self.sections for step in self.sections[title]]

    def list_lines(self, title: str) -> list[str]:
        return [step.line for step in self.sections[title] if isinstance(step, Command)]

    def save(self) -> None:
        text = self.text
        for step in reversed(self.list_steps()):
            if not isinstance(step, File) and step.output:
                begin, end = step.output.span
                text = text[:begin] + step.output.text + text[end:]
        if text != self.text:
            self.path.write_text(text)
