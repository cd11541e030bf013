#!/usr/bin/python3
"""A mock of the Hetzner Cloud API on loopback, with three servers and two floating IPs: hetzner.py FOLDER PORT

The mocks of all hosts share FOLDER. It has the server of each floating IP under that IP's id, and the time of each
assignment that was refused because the file `locked` existed.
"""

import http.server
import json
import socketserver
import sys
import time
from pathlib import Path
from typing import Any

FOLDER = Path(sys.argv[1])
TOKEN = "t" * 64
FLOATING = {7: "10.61.1.50", 8: "2001:db8:f::/64"}
SERVERS = (1, 2, 3)
ACTION = {"id": 1, "command": "assign_floating_ip", "status": "success", "progress": 100}


def describe_server(number: int) -> dict[str, Any]:
    public = {"ipv4": {"id": number, "ip": f"10.61.1.{number}"}, "ipv6": {"id": number, "ip": f"2001:db8:1:{number}::/64"}}
    return {"id": number, "name": f"rented-{number}", "status": "running", "public_net": public}


def describe_floating(number: int) -> dict[str, Any]:
    file = FOLDER / str(number)
    server = int(file.read_text()) if file.exists() else None
    return {"id": number, "ip": FLOATING[number], "type": "ipv6" if ":" in FLOATING[number] else "ipv4", "server": server}


def refuse(status: int, code: str) -> tuple[int, dict[str, Any]]:
    return status, {"error": {"code": code, "message": "refused"}}


class Api(http.server.BaseHTTPRequestHandler):
    def answer(self) -> tuple[int, dict[str, Any]]:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.headers["Authorization"] != f"Bearer {TOKEN}":
            return refuse(401, "unauthorized")
        match [self.command, *self.path.split("?")[0].split("/")[2:]]:
            case ["GET", "servers"]:
                return 200, {"servers": [describe_server(number) for number in SERVERS]}
            case ["GET", "servers", number]:
                return 200, {"server": describe_server(int(number))}
            case ["GET", "floating_ips"]:
                return 200, {"floating_ips": [describe_floating(number) for number in FLOATING]}
            case ["GET", "floating_ips", number]:
                return 200, {"floating_ip": describe_floating(int(number))}
            case ["GET", "actions", *_]:
                return 200, {"action": ACTION, "actions": [ACTION]}
            case ["POST", "floating_ips", number, "actions", "assign"]:
                if (FOLDER / "locked").exists():
                    with (FOLDER / "refusals").open("a") as refusals:
                        print(time.monotonic(), file=refusals)
                    return refuse(423, "locked")
                (FOLDER / number).write_text(str(json.loads(body)["server"]))
                return 201, {"action": ACTION | {"status": "running", "progress": 0}}
        return refuse(404, "not_found")

    def do_GET(self) -> None:
        status, answer = self.answer()
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())

    do_POST = do_GET


socketserver.ThreadingTCPServer(("127.0.0.1", int(sys.argv[2])), Api).serve_forever()
