"""The parts that need only one host: the ten lines, the key for CI, the console, and leaving."""

import re

from computer import Computer
from hosts import SHARED, Failure, await_true, say, site, type_on
from owner import add_records
from reader import Reader, authorize

MAX_LINES = 10


def count_lines(lines: list[str]) -> None:
    """Any script fits into one line, so a line may join at most two commands or pipelines."""
    commands = [len(re.split(r"&&?|;|\|\|", line)) for line in lines]
    say(f"the page has {len(lines)} lines with {sum(commands)} commands or pipelines")
    assert len(lines) <= MAX_LINES and max(commands) <= 2, f"the lines have {commands} commands"


def check_backups(reader: Reader) -> bool:
    backups = reader.owner.ask("backups")
    statuses = [item["backup"]["status"] for item in backups["data"]]
    # The database, the uploads and the certificates.
    if statuses.count("covered") < 3 or not backups["cluster"]["stored_at"]:
        raise Failure(str(backups))
    return True


def start(reader: Reader) -> None:
    page = reader.page
    laptop = reader.laptop
    lines = page.list_lines("Ten lines")
    count_lines(lines)
    reader.rent(1)
    reader.load_base_image(1)
    add_records("shop.example", ["10.61.1.1"])
    # Only ufw stands between the laptop and the hosts.
    site("router", "nft", 'insert rule ip provider firewall iifname "public*" oifname "public*" accept')
    commit = laptop.commit(page.files)
    assert ".env" not in laptop.run("git ls-files"), "the secrets are in the repository"
    [package] = SHARED.glob("quorate_*.deb")
    (laptop.repository / package.name).symlink_to(package)

    laptop.follow(lines + page.list_lines("Try it"))
    reader.check_released(commit)
    assert "deny (incoming)" in type_on(1, "ufw status verbose"), "the firewall is open"
    await_true("all data have a backup", lambda: check_backups(reader), 90)
    reader.await_healthy()
    assert [message["status"] for message in reader.messages] == ["test"], f"the messages are {reader.messages}"

    # Only the builder's output has the sum.
    broken = {"Dockerfile": page.files["Dockerfile"] + "RUN echo error $((40 + 2)); false\n"}
    reader.check_refused(laptop, reader.deploy_line, broken, "error 42")
    reader.release("on offer", laptop, page.list_lines("Release a change"))


def release_with_key(reader: Reader) -> None:
    runner = Computer("ci", reader.laptop.repository)
    [entry] = reader.page.list_lines("Release from CI", "text")
    [line] = reader.page.list_lines("Release from CI")
    # The site has no registry. Its base image was loaded by hand, so it does not count as an official one.
    entry = entry.replace("--restrict-to", f"--allow-image {reader.page.base_image} --restrict-to")
    authorize(1, entry.replace("KEY", runner.public_key))
    reader.release("from CI", runner, [line])

    type_on(1, "mkdir /srv/letters")
    mounting = reader.page.files["compose.yaml"].replace("uploads:/uploads", "uploads:/uploads, /srv/letters:/letters:ro")
    # With standby copies, nobody may mount a folder that only one host has.
    mounting = mounting.partition("\nx-quorate:")[0] + "\n"
    reader.check_refused(runner, line, {"compose.yaml": mounting}, "spec.mounts of shop-web")
    # An admin's plan accepts the same commit, so the key was the reason.
    reader.laptop.run("git archive HEAD | ssh n1 sudo quorate plan -")


def open_console(reader: Reader) -> None:
    read_start = "systemctl show -p InvocationID quorate"
    before = type_on(1, read_start)
    allow, *commands = reader.page.list_lines("Open a console")
    reader.laptop.follow([allow, *commands])
    assert type_on(1, read_start) == before, "allowing the console restarted the node"
    reader.laptop.follow(["ssh n1 sudo quorate stop shop-web --wait", *commands, "ssh n1 sudo quorate start shop-web --wait"])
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
    once, on_each = reader.page.list_blocks("Leave")
    reader.laptop.follow([line.replace("ssh n1", f"ssh n{min(reader.hosts)}") for line in once])
    for host in sorted(reader.hosts):
        reader.laptop.follow([line.replace("ssh n1", f"ssh n{host}") for line in on_each])
        traces = list_traces(host)
        assert not traces, f"host {host} still has {traces}"
    find_upload = f"find /var/lib/quorate -type f -name 1 -exec grep -lx {reader.uploads[0]} {{}} ';'"
    assert any(type_on(host, find_upload) for host in reader.hosts), "the uploads went with the package"
