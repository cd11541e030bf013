"""Holds the laptop and one empty server for a person who follows the guides. laptop.sh is that person's side."""

import os

import scenes
from hosts import SHARED, Failure, await_true, say
from internet import FOR_THE_SITE
from reader import Reader


def lose_host(reader: Reader, host: int) -> None:
    reader.owner.power_off(host)
    reader.hosts.discard(host)
    if reader.hosts:
        reader.publish_names()


def answer(reader: Reader, request: str) -> str:
    match request.split():
        case ["rent", "1" | "2" | "3" as host]:
            reader.rent(int(host))
            reader.publish_names()
        case ["lose", "1" | "2" | "3" as host]:
            lose_host(reader, int(host))
        case ["messages"]:
            return "\n\n".join(reader.messages)
        case ["last-release"]:
            scenes.begin_with_last_release(reader)
        case _:
            raise Failure(f"`{request}` is no request; see laptop.sh help")
    return "done"


def hold(reader: Reader) -> None:
    reader.rent(1)
    reader.publish_names()
    reader.laptop.run("git init -q -b main")
    (SHARED / "laptop.pid").write_text(str(os.getpid()))
    say(f"== the site is held: {SHARED}/laptop/laptop.sh help")
    for written, used in FOR_THE_SITE.items():
        say(f"where a guide has `{written}`, write `{used}`")
    request, draft = SHARED / "laptop-request", SHARED / "laptop-answer.new"
    while True:
        text = await_true("there is a request", lambda: request.exists() and request.read_text().strip(), float("inf"), 0.3)
        request.unlink()
        if text == "end":
            return
        try:
            draft.write_text(f"{answer(reader, text)}\n")
        except Failure as failure:
            draft.write_text(f"failed: {failure}\n")
        draft.rename(draft.with_suffix(""))
