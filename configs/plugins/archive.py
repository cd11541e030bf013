#!/usr/bin/env python3
"""A Quorate plugin that runs a program out of a tar archive.

spec: {command: ["plugin:archive", /srv/shop-1.4.tar.gz, bin/shop, --verbose]}
"""

import json
import pathlib
import shutil
import subprocess
import sys


def start(arguments, environment):
    if len(arguments) < 2:
        sys.exit("name an archive, and a program in it")
    archive, program, *rest = arguments
    folder = pathlib.Path(environment["QUORATE_INSTANCE_DIR"], "unpacked")
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    unpack = ["tar", "--extract", "--force-local", "--no-same-owner", "--file", archive, "--directory", folder]
    ran = subprocess.run(unpack, capture_output=True, text=True, check=False)
    if ran.returncode != 0:
        sys.exit(ran.stderr.partition("\n")[0])
    return {"command": [str(folder / program), *rest], "environment": {"ARCHIVE_DIR": str(folder)}}


def answer(request):
    if request["call"] == "version":
        return {"quorate": 1, "calls": ["start"]}
    if request["call"] == "start":
        return start(request["data"]["arguments"], request["data"]["environment"])
    sys.exit(f"no call {request['call']}")


json.dump(answer(json.load(sys.stdin)), sys.stdout)
