"""Compares `quorate import` with cronsim and Debian's cron on every file in a folder such as /etc/cron.d.

Usage: cron_files.py QUORATE CRON FOLDER, as root. No command of the files is run: cron runs in its own namespaces, with
a shell that only records its arguments and variables.
"""

import itertools
import json
import re
import subprocess
import sys
import tempfile
import time
import zoneinfo
from datetime import datetime
from pathlib import Path

import yaml
from cronsim import CronSim

QUORATE, CRON, FOLDER = sys.argv[1:]
ZONE = "Europe/Berlin"
JOB = re.compile(r"\s*(@\w+|[\d*]\S*(?:\s+\S+){4})\s+(\S+)\s+(.*)")
NICKNAMES = {"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@weekly": "0 0 * * 0", "@monthly": "0 0 1 * *"}
WAIT = "\ncode=$?; wait; exit $code"
RECORDER = """#!/bin/sh
{ printf '%s\\0' "$2"; /usr/bin/env -0; } >"$RECORD.new" && /bin/mv "$RECORD.new" "$RECORD"
"""
# Hides the host's crontabs, log socket and PAM rules from cron.
SANDBOX = """mount -t tmpfs none /run && mount -t tmpfs none /var/spool && mkdir -p /var/spool/cron/crontabs &&
cp /etc/passwd /etc/group "$1" && mount --bind "$1" /etc && "$2" -f"""


def record_commands(lines: list[str], folder: Path) -> list[list[str]]:
    """Returns the command and the variables that cron passes to the shell, for each job."""
    table, records = [], []
    for number, line in enumerate(lines):
        if job := JOB.match(line):
            records.append(folder / f"record-{number}")
            table += [f"SHELL={folder}/shell", f"RECORD={records[-1]}", f"@reboot root {job[3]}"]
        elif re.match(r"\s*\w+\s*=", line):
            table.append(line)
    rules = "".join(f"{kind} required pam_permit.so\n" for kind in ["auth", "account", "session"])
    for name, text in {"shell": RECORDER, "etc/crontab": "\n".join(table) + "\n", "etc/pam.d/cron": rules}.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
        (folder / name).chmod(0o755 if name == "shell" else 0o644)
    namespaces = ["unshare", "--mount", "--net", "--pid", "--kill-child"]
    with subprocess.Popen([*namespaces, "sh", "-c", SANDBOX, "sh", folder / "etc", CRON]) as cron:
        deadline = time.monotonic() + 60
        while not all(map(Path.exists, records)) and time.monotonic() < deadline and cron.poll() is None:
            time.sleep(0.05)
        cron.kill()
    return [record.read_text().split("\0") for record in records]


def compare_times(own: str, written: str) -> None:
    before = datetime.now(zoneinfo.ZoneInfo(ZONE))
    printed = subprocess.check_output([QUORATE, "job", "next", own, "--zone", ZONE, "--count", "50"], text=True)
    times = re.findall(r"^\w+ (\S+ \S+ \w+)", printed, re.MULTILINE)
    # A minute may have begun while the command ran.
    series = [CronSim(NICKNAMES.get(written, written), start) for start in [before, datetime.now(before.tzinfo)]]
    expected = [[f"{at:%F %T %Z}" for at in itertools.islice(it, 50)] for it in series]
    assert times in expected, (written, times, expected[0])


def compare_file(path: Path) -> int:
    lines = path.read_text().splitlines()
    command = [QUORATE, "import", "--from", "cron.d", "-"]
    for number, line in enumerate(lines, 1):
        if line.startswith("@reboot"):
            alone = subprocess.run(command, input=f"{line}\n@daily root true", capture_output=True, text=True, check=True)
            assert "line 1: @reboot" in alone.stderr and alone.stdout.count("schedule:") == 1, alone
            print(f"{path.name}: @reboot on line {number} is dropped with a note")
            lines[number - 1] = ""
    written = [job for line in lines if (job := JOB.match(line))]
    if not written:
        return 0
    imported = json.loads(subprocess.check_output([*command, "-o", "json"], input="\n".join(lines), text=True))
    with tempfile.TemporaryDirectory() as folder:
        records = record_commands(lines, Path(folder))
    for own, job, (script, *variables) in zip(yaml.safe_load_all(imported["text"]), written, records, strict=True):
        spec = own["spec"]
        assert spec["command"][1:] == ["-c", script + WAIT * script.endswith("&")], (spec, script)
        assert spec["user"] == job[2], spec
        for name, value in spec.get("environment", {}).items():
            assert name == "SHELL" or f"{name}={value}" in variables, (name, value, variables)
        compare_times(own["schedule"], job[1])
    return len(written)


zoneinfo.reset_tzpath([])
counts = [count for path in sorted(Path(FOLDER).iterdir()) if (count := compare_file(path))]
print(f"{sum(counts)} jobs in {len(counts)} files have cron's command and cronsim's next 50 times")
sys.exit(not counts)
