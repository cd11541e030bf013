"""Steps that leave something to find in the cockpit, and a pause in which to look. They are named, and never drawn."""

import json
import math
import os
import shlex
import subprocess
import time
from pathlib import Path

from hosts import SHARED, Failure, await_true, name_of, say, site, type_on
from owner import WAIT
from steps import release
from turn import Turn

SLOW_SECONDS = 120
WIKI = {
    "name": "wiki",
    "state": {"dir": "pages", "copies": 1, "max_loss": "all", "backup": False},
    "spec": {"command": ["sh", "-ec", 'date >>"$QUORATE_STATE_DIR/index"; exec sleep 367d'], "user": "www-data"},
}
DISK_HOST = 3
DISK_BYTES = 4 << 30
DAYS_LEFT = 19
DATA = "/var/lib/quorate"
DISK_UNIT = f"""[Unit]
Before=quorate.service docker.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=mount -o loop,noinit_itable /var/lib/docker/node-disk {DATA}
[Install]
WantedBy=multi-user.target
"""


def slow_release(turn: Turn) -> None:
    turn.owner.project.is_shop_slow = True
    release(turn, "shop")
    time.sleep(SLOW_SECONDS)


def mending_release(turn: Turn) -> None:
    turn.owner.project.is_shop_slow = False
    release(turn, "shop")


def data_without_backup(turn: Turn) -> None:
    turn.owner.quorate(f"deploy -f - {WAIT} <<<{shlex.quote(json.dumps(WIKI))}")


def add_disk() -> None:
    """The hosts share this machine's disk, so one gets its own before its node is installed. Wiping the host removes it."""
    image = SHARED.parent / name_of(DISK_HOST) / "docker/node-disk"
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-J", "size=8", image], check=True)
    site("on", DISK_HOST, "tee", "/etc/systemd/system/node-disk.service", text=DISK_UNIT)
    type_on(DISK_HOST, "systemctl enable --now node-disk")


def growing_disk(turn: Turn) -> None:
    """Fills a disk to 70%. A forecast needs a day of hourly samples, so the node is restarted with made-up ones."""
    used, free = map(int, type_on(DISK_HOST, f"df -B1 --output=used,avail {DATA} | tail -n 1").split())
    size = used + free
    if size > DISK_BYTES:
        raise Failure(f"host {DISK_HOST} has no disk of its own")
    filled = max(size * 70 // 100, used + 1)
    type_on(DISK_HOST, f"fallocate -l {filled - used} {DATA}/dump{turn.number}")
    file = f"{DATA}/node/disk-history.json"
    history = json.loads(type_on(DISK_HOST, f"cat {file}"))
    hourly = (size - filled) // (DAYS_LEFT * 24)
    history["disks"][f"{DATA}/node"][0]["samples"] = [filled - hourly * age for age in reversed(range(48))]
    turn.struck.add(DISK_HOST)
    type_on(DISK_HOST, f"echo {shlex.quote(json.dumps(history))} >{file}; systemctl restart quorate")

    def has_forecast() -> bool:
        return any(disk.get("full_in_ms") for disk in turn.owner.read_nodes()[DISK_HOST].get("file_systems", []))

    await_true("the disk has a forecast", has_forecast, 60)


def hold(turn: Turn) -> None:
    """Creates the file that QUORATE_HOLD names, and waits for its removal. The visitors continue."""
    if name := os.environ.get("QUORATE_HOLD"):
        file = Path(name).resolve()
        command = shlex.join([str(SHARED / "site.sh"), "on", "1", "env", "COLORTERM=truecolor", "quorate"])
        with file.open("a") as opened:
            print(command, file=opened)
        say(f"  The site is held. To open its cockpit, run as root: {command}")
        say(f"  To continue, run: rm {shlex.quote(str(file))}")
        await_true(f"{file} is removed", lambda: not file.exists(), math.inf)
    # The ending expects all data back.
    if any(row["name"] == "wiki" for row in turn.owner.list("services")):
        turn.owner.quorate("delete wiki --purge --yes")


MORNING = {function.__name__: function for function in (slow_release, mending_release, data_without_backup, growing_disk)}
