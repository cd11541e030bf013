#!/usr/bin/env python3
"""A Quorate plugin that checks whether addresses take connections.

The node's check tries `config: {targets: "HOST:PORT HOST:PORT"}`.
An instance's check tries its arguments, or else the instance's own port.
"""

import json
import socket
import sys


def check(targets, seconds):
    for target in targets:
        host, _, port = target.rpartition(":")
        try:
            socket.create_connection((host.strip("[]"), int(port)), seconds / len(targets)).close()
        except (OSError, ValueError) as error:
            return {"healthy": False, "message": f"{target}: {error}"}
    return {"healthy": True, "message": "reached " + " ".join(targets)}


def answer(request):
    call, data = request["call"], request["data"]
    # Half of the time is left for starting and answering.
    seconds = request["within_ms"] / 2000
    if call == "version":
        return {"quorate": 1, "calls": ["check_node", "check"]}
    if call == "check_node":
        return check(request["config"].get("targets", "").split(), seconds)
    if call == "check":
        if data.get("arguments"):
            return check(data["arguments"], seconds)
        environment = data.get("environment", {})
        port = environment.get("PORT", "")
        # A service may listen only on the address that it was given, or only on loopback.
        outcome = check([f"{environment.get('HOST') or 'localhost'}:{port}"], seconds / 2)
        return outcome if outcome["healthy"] else check([f"localhost:{port}"], seconds / 2)
    sys.exit(f"no call {call}")


json.dump(answer(json.load(sys.stdin)), sys.stdout)
