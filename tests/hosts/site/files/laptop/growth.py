"""Two hosts join, and the first one dies. Unlike the guides, this also writes and releases after the death."""

import time

import scenes
from guides import take_step
from hosts import await_true, say
from reader import Reader


def join(reader: Reader) -> None:
    for step in reader.open_page("grow").list_steps():
        take_step(reader, step)
    await_true("all hosts serve the application", reader.check_served)


def lose_first_host(reader: Reader) -> None:
    reader.upload("kettle")
    reader.owner.await_copy("shop")
    say(f"host 1 dies; the primary is on host {reader.owner.find_host('primary')}")
    scenes.cut_power_of_first_server(reader)
    died = time.monotonic()
    await_true("the other hosts serve the application with its data", reader.check_served)
    say(f"the application answers with its data after {time.monotonic() - died:.0f} s")
    scenes.read_message(reader, "n1")

    reader.upload("cup")
    reader.release("still open", reader.deploy_line.replace("ssh n1", "ssh n2"))
