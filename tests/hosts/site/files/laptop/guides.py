"""Follows the guides, and compares their output. With QUORATE_WRITE_GUIDES=1, the output is written into the pages."""

import os
import sys

import scenes
from hosts import say
from internet import adapt_to_page
from page import Command, File, Step
from reader import Reader
from transcript import agrees, rewrite

# Each of these continues on the cluster that the one before it has left.
STORY = ("start", "compose", "ship", "https", "database", "backups", "clones", "notifications", "grow", "dead-host")
GUIDES = (*STORY, "upgrade")


def choose_guides(named: list[str]) -> list[str]:
    """Returns the named guides with those that they need, or all guides if none is named."""
    if not set(named) <= set(GUIDES):
        sys.exit(f"the guides are {', '.join(GUIDES)}")
    return [name for at, name in enumerate(GUIDES) if not named or set(named) & {name, *STORY[at:]}]


def take_step(reader: Reader, step: Step) -> str:
    if isinstance(step, File):
        reader.save_file(step)
        return ""
    if isinstance(step, Command):
        return reader.type_line(step.line)
    say(f"({step.line})")
    name, *words = step.line.split()
    return getattr(scenes, name)(reader, *words) or ""


def follow_guide(reader: Reader, name: str) -> None:
    """A failed command ends the guide. Output that differs is added to the reader's differences."""
    page = reader.open_page(name)
    try:
        for step in page.list_steps():
            printed = adapt_to_page(take_step(reader, step))
            if isinstance(step, File) or not step.output:
                continue
            differs = not agrees(step.output.text, printed)
            if differs:
                say(f"{name}.md shows:\n{step.output.text}but the output is:\n{printed}")
            if os.environ.get("QUORATE_WRITE_GUIDES") == "1":
                # Equal output is written too, so that all ids and times of a page are from one run.
                step.output.text = rewrite(step.output.text, printed)
            elif differs:
                reader.differences.append(f"the output of `{step.line}` in {name}.md")
    finally:
        page.save()
