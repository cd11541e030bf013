"""Reads the files and command lines of docs/start.md."""

import re
from pathlib import Path

from hosts import SHARED_ON_HOST

RECEIVER = ("10.61.1.4", 8099)
# The site does not reach the internet. Everything else is typed as the page has it.
FOR_THE_SITE = {
    "10.0.0.0/24": "10.61.2.0/24",
    "s3:https://s3.example.org/shop": f"{SHARED_ON_HOST}/backups",
    "https://ntfy.sh/TOPIC": f"http://{RECEIVER[0]}:{RECEIVER[1]}/",
    "recipe caddy": "recipe caddy --acme-ca https://10.61.1.4:14000/dir",
    "pip install psycopg2-binary": "python3 -c 'import psycopg2'",
}


class Page:
    def __init__(self, path: Path) -> None:
        text = path.read_text()
        for written, used in FOR_THE_SITE.items():
            assert written in text, f"the page no longer has `{written}`"
            text = text.replace(written, used)
        self.sections = {section.partition("\n")[0]: section for section in text.split("\n## ")}
        # A file's name is the last code span before its block.
        with_files = self.sections["The application"] + self.sections["The secrets"]
        self.files = dict(re.findall(r"`([\w.-]+)`[^`]*\n```\w+\n(.*?)```", with_files, re.DOTALL))
        self.base_image = self.files["Dockerfile"].split()[1]

    def list_blocks(self, title: str, language: str = "sh") -> list[list[str]]:
        return [block.splitlines() for block in re.findall(rf"```{language}\n(.*?)```", self.sections[title], re.DOTALL)]

    def list_lines(self, title: str, language: str = "sh") -> list[str]:
        lines = [line for block in self.list_blocks(title, language) for line in block]
        assert lines, f"the section `{title}` has no lines"
        return lines
