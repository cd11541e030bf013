"""The parts that need only one host: the ten lines, the key for CI, the console, and leaving."""

import re

from guides import follow_guide
from hosts import await_true, say, type_on
from reader import Reader

MAX_LINES = 10


def count_lines(lines: list[str]) -> None:
    """Any script fits into one line, so a line may join at most two commands or pipelines."""
    commands = [len(re.split(r"&&?|;|\|\|", line)) for line in lines]
    say(f"the page has {len(lines)} lines with {sum(commands)} commands or pipelines")
    assert len(lines) <= MAX_LINES and max(commands) <= 2, f"the lines have {commands} commands"


def start(reader: Reader) -> None:
    count_lines(reader.open_page("start").list_lines("Ten lines"))
    follow_guide(reader, "start")
    installs = type_on(1, "grep quorate.deb /var/log/apt/history.log")
    assert "docker.io" not in installs, f"the guide would replace the host's Docker: {installs}"
    assert ".env" not in reader.laptop.run("git ls-files"), "the secrets are in the repository"
    reader.check_released(reader.laptop.run("git rev-parse --short=7 HEAD").strip())
    assert "deny (incoming)" in type_on(1, "ufw status verbose"), "the firewall is open"
    assert len(reader.messages) == 1, f"beside the test, there are messages: {reader.messages}"

    # Only the builder's output has the sum.
    broken = {"Dockerfile": reader.files["Dockerfile"] + "RUN echo error $((40 + 2)); false\n"}
    reader.check_refused(reader.deploy_line, broken, "error 42")
    reader.release("on offer", reader.deploy_line)


def release_with_key(reader: Reader) -> None:
    *setup, line = reader.open_page("ship").list_lines("Release from CI")
    for command in setup:
        reader.type_line(command)
    reader.release("from CI", line)

    type_on(1, "mkdir /srv/letters")
    mounting = reader.files["compose.yaml"].replace("uploads:/uploads", "uploads:/uploads, /srv/letters:/letters:ro")
    # With standby copies, nobody may mount a folder that only one host has.
    mounting = mounting.replace(", copies: 1, max_loss: 5m", "")
    reader.check_refused(line, {"compose.yaml": mounting}, "mounted paths and external volumes of shop-web")
    # An admin's plan accepts the same commit, so the key was the reason.
    reader.laptop.run("git archive HEAD | ssh n1 sudo quorate plan -")


def open_console(reader: Reader) -> None:
    read_start = "systemctl show -p InvocationID quorate"
    before = type_on(1, read_start)
    allow, migrate, read_upload = reader.open_page("ship").list_lines("Open a console")
    for line in (allow, "ssh n1 sudo quorate stop shop-web --wait"):
        reader.type_line(line)
        reader.type_line(migrate)
        assert reader.uploads[0] in reader.type_line(read_upload), "the console lacks the volume"
    assert type_on(1, read_start) == before, "allowing the console restarted the node"
    reader.type_line("ssh n1 sudo quorate start shop-web --wait")
    await_true("the application answers again", reader.check_served, 30)


def list_traces(host: int) -> dict[str, str]:
    commands = {
        "processes": "ps -eo comm= | awk '/quorate|postgres|caddy|restic|python/'",
        "containers": "docker ps --format '{{.Names}}'",
        "units": "systemctl list-units --no-legend --type service,timer,scope --state active 'quorate*'",
        "ports": "ss -Hltn | awk '$4 ~ /:(80|443|5432|700[012])$/'",
        "tables": "nft list tables | awk /quorate/",
    }
    return {kind: said for kind, command in commands.items() if (said := type_on(host, command).strip())}


def leave(reader: Reader) -> None:
    before = {kind for host in reader.hosts for kind in list_traces(host)}
    assert len(before) == 5, f"of a running cluster, the judge sees only {before}"
    for name in ("shop", "db", "front-issuer"):
        reader.type_line(f"ssh n{min(reader.hosts)} sudo quorate stop {name} --wait")
    for host in sorted(reader.hosts):
        reader.type_line(f"ssh n{host} sudo apt remove -y quorate")
        traces = list_traces(host)
        assert not traces, f"host {host} still has {traces}"
    find_upload = f"find /var/lib/quorate -type f -name 1 -exec grep -lx {reader.uploads[0]} {{}} ';'"
    assert any(type_on(host, find_upload) for host in reader.hosts), "the uploads went with the package"
