"""Two hosts join, and the first one dies."""

import json
import re
import time

from hosts import Failure, await_true, do_together, name_of, say
from owner import add_records
from reader import Reader

SECTION = "Grow to three servers"
NEW_HOSTS = (2, 3)
# docs/growing.md lets the reader wait for these words.
SYNCHRONOUS = "a failover keeps every write that 1 replica has confirmed"


def check_grown(reader: Reader) -> bool:
    reader.owner.check_whole()
    primary = next(row for row in reader.owner.list("services") if row["name"] == "db")["primary"]
    why = reader.owner.quorate("why db")
    if len(primary["members"]) != 3 or SYNCHRONOUS not in " ".join(why.split()):
        raise Failure(why)
    return reader.check_served()


def join(reader: Reader) -> None:
    on_first, on_new, _ = reader.page.list_blocks(SECTION)
    do_together(reader.rent, NEW_HOSTS)
    command = re.findall(r"sudo quorate join \S+", reader.laptop.follow(on_first))[0]
    for host in NEW_HOSTS:
        lines = [line.replace("ssh n2", f"ssh n{host}") for line in on_new]
        reader.laptop.follow([line.replace("sudo quorate join TOKEN", command) for line in lines])
    add_records("shop.example", [f"10.61.1.{host}" for host in NEW_HOSTS])
    await_true("the replicas, the copies and the fronts have followed", lambda: check_grown(reader))
    reader.await_healthy()


def lose_first_host(reader: Reader) -> None:
    owner = reader.owner
    assert owner.find_host("shop") == 1, "the application has left the first host, whose death would prove nothing"
    reader.upload("kettle")
    owner.await_copy("shop")
    say(f"host 1 dies; the primary is on host {owner.find_host('primary')}")
    reader.messages.clear()
    owner.power_off(1)
    reader.hosts.remove(1)
    died = time.monotonic()
    await_true("the other hosts serve the application with its data", reader.check_served)
    say(f"the application answers with its data after {time.monotonic() - died:.0f} s")
    await_true("a message names the dead host", lambda: name_of(1) in json.dumps(reader.messages))

    reader.upload("cup")
    reader.load_base_image(2)
    reader.release("still open", reader.laptop, reader.page.list_blocks(SECTION)[-1])
