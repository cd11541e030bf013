"""Commands on the site's hosts, their disks, and waiting. Hosts are counted from 1, and times are seconds of the wall clock."""

import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

SHARED = Path(__file__).resolve().parent.parent
SHARED_ON_HOST = "/run/host/shared"
HOSTS = (1, 2, 3)
# Long enough for a failover and the next standby copy, on a busy machine.
PATIENCE = 240


class Failure(Exception):
    """A command has failed, or a condition has not come about."""


def note(text):
    with (SHARED / "record.log").open("a") as record:
        record.write(f"{time.strftime('%T')} {text.rstrip()}\n")


def say(text):
    note(text)
    print(time.strftime("%T"), text, flush=True)


def site(*words, text="", seconds=PATIENCE + 30):
    # A host that shuts down stops nsenter, and cannot end before it does. `timeout` wakes and ends the whole group.
    command = list(map(str, ["timeout", seconds, SHARED / "site.sh", *words]))
    done = subprocess.run(command, input=text, capture_output=True, text=True)
    if done.returncode != 0:
        raise Failure(f"`{' '.join(command[3:])}` ended with {done.returncode}: {done.stdout}{done.stderr}".strip())
    return done.stdout


def type_on(host, line):
    """Runs a line of the shell in the shared folder, and records it with its output."""
    note(f"host {host}$ {line}")
    try:
        said = site("on", host, "env", "-C", SHARED_ON_HOST, "bash", "-eo", "pipefail", "-c", f"exec 2>&1; {line}")
    except Failure as failure:
        note(str(failure))
        raise
    note(said)
    return said


def await_true(what, look, seconds=PATIENCE, pause=1):
    """Returns the first true value of `look`, which may raise a Failure to say what is missing."""
    deadline = time.monotonic() + seconds
    while True:
        seen = ""
        try:
            if found := look():
                return found
        except Failure as failure:
            seen = f"; last seen: {failure}"
        if time.monotonic() > deadline:
            raise Failure(f"not within {seconds:.0f} s: {what}{seen}")
        time.sleep(pause)


def do_together(act, items):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(act, items))


def name_of(host):
    return f"prod-fsn1-app-0{host}"


def host_of(name):
    return int(name[-1])


def begin_shutdown(host, verb):
    # The shutdown would end a command that asked for it directly.
    type_on(host, f"systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms systemctl --no-wall {verb}")


def shut_down_host(host):
    begin_shutdown(host, "poweroff")
    await_true(f"host {host} is off", lambda: site("is-on", host).strip() == "no")


def reboot_host(host):
    def read_boot():
        return site("on", host, "cat", "/run/host/boot_id", seconds=3)

    before = read_boot()
    begin_shutdown(host, "reboot")
    await_true(f"host {host} boots again", lambda: read_boot() != before)
    await_true(f"host {host} is up", lambda: site("on", host, "systemctl", "is-active", "multi-user.target"))


def wipe_disk(host):
    disk = SHARED.parent / name_of(host)
    shutil.rmtree(disk)
    disk.mkdir()


class Snapshot:
    """A provider's snapshot of the disk that holds a node's data and those of its services."""

    def __init__(self, host):
        self.disk = SHARED.parent / name_of(host) / "files/var/lib/quorate"
        self.folder = SHARED.parent / "snapshot"
        # The first pass keeps the freeze short. Files may vanish under it.
        self.copy(self.disk, self.folder)
        site("freeze", host)
        self.copy(self.disk, self.folder).check_returncode()
        site("heal")

    def revert(self):
        self.copy(self.folder, self.disk).check_returncode()

    @staticmethod
    def copy(source, target):
        # It writes in place, because a real snapshot keeps the numbers of the inodes.
        options = ["-aHAX", "--numeric-ids", "--inplace", "--modify-window=-1", "--delete"]
        return subprocess.run(["rsync", *options, f"{source}/", f"{target}/"], capture_output=True)
