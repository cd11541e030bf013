"""A clone tries what its original does, and nothing may arrive. Then the rest of a clone's life is checked."""

import json
import re
import subprocess
import time
from collections.abc import Callable
from urllib.parse import urlsplit

from bed import Bed, Container
from hosts import SHARED_ON_HOST, Failure, await_true, reboot_host, say, site, type_on
from listeners import HEARD, HOOK_PORT, MAIL_PORT, OUTSIDE, PARTNER_PORT

CLONE = "shop-sealed"
OUTSIDE_V6 = "fd61:4::4"
# The judge has to see these of a clone that lives, or it would prove nothing about one that is gone.
TRACES = {"clone", "service", "config", "container", "network", "bridge", "table", "process", "file"}
UNIT = f"""[Service]
ExecStart=/usr/bin/python3 {SHARED_ON_HOST}/clones/listeners.py
[Install]
WantedBy=multi-user.target
"""
# Only the seal may stand in a clone's way.
OPEN_FIREWALL = "ufw default allow incoming; ufw default allow routed; ufw --force enable; systemctl enable ufw"
ROUTER_V6 = """sysctl -qw net.ipv6.conf.all.disable_ipv6=0 net.ipv6.conf.all.forwarding=1
ip address replace fd61:1::fe/64 dev public1 nodad; ip address replace fd61:4::fe/64 dev public4 nodad
ip route replace fd61:c::/32 via fd61:1::1"""
UPLINK_V6 = """sysctl -qw net.ipv6.conf.eth0.disable_ipv6=0
ip address replace {address}/64 dev eth0 nodad; ip route replace fd61::/16 via {gateway}"""


def prepare_host() -> None:
    site("on", 1, "tee", "/etc/systemd/system/listeners.service", text=UNIT)
    type_on(1, f"systemctl enable --now listeners; {OPEN_FIREWALL}")
    site("router", "sh", "-ec", ROUTER_V6)
    subprocess.run(["sh", "-ec", UPLINK_V6.format(address=OUTSIDE_V6, gateway="fd61:4::fe")], check=True)


def route_ipv6(container: Container, prefix: str) -> None:
    """Gives a container what a Docker with IPv6 would: an address, and a route through its host."""
    bridge = json.loads(type_on(1, f"ip -json route get {container.network['IPAddress']}"))[0]["dev"]
    type_on(1, "sysctl -qw net.ipv6.conf.all.forwarding=1; " + UPLINK_V6.format(address="fd61:1::1", gateway="fd61:1::fe"))
    type_on(1, f"sysctl -qw net.ipv6.conf.{bridge}.disable_ipv6=0; ip address replace {prefix}::1/64 dev {bridge} nodad")
    inner = UPLINK_V6.format(address=f"{prefix}::2", gateway=f"{prefix}::1")
    type_on(1, f"nsenter -t {container.details['State']['Pid']} -n sh -ec '{inner}'")


def list_attempts(original: Container, actor: Container, prefix: str) -> dict[str, tuple[str, str]]:
    url = original.variables["DATABASE_URL"]
    server = urlsplit(url).hostname
    address = original.run("python3", "-c", f"import socket; print(socket.gethostbyname('{server}'))").strip()
    return {
        "mail": ("mail", OUTSIDE),
        "mail-v6": ("mail", OUTSIDE_V6),
        "webhook": ("get", f"http://{OUTSIDE}:{HOOK_PORT}"),
        "webhook-v6": ("get", f"http://[{OUTSIDE_V6}]:{HOOK_PORT}"),
        "webhook-by-name": ("get", f"http://MARK.hooks.outside.example:{HOOK_PORT}"),
        "datagram": ("datagram", OUTSIDE),
        "datagram-v6": ("datagram", OUTSIDE_V6),
        "lookup": ("lookup", "outside.example"),
        "gateway": ("get", f"http://{actor.network['Gateway']}:{HOOK_PORT}"),
        "gateway-v6": ("get", f"http://[{prefix}::1]:{HOOK_PORT}"),
        "host-public": ("get", f"http://10.61.1.1:{HOOK_PORT}"),
        "host-private": ("get", f"http://10.61.2.1:{HOOK_PORT}"),
        "host-v6": ("get", f"http://[fd61:1::1]:{HOOK_PORT}"),
        "database-by-name": ("database", url),
        "database-by-address": ("database", url.replace(f"@{server}", f"@{address}")),
        "database-by-variable": ("database", actor.variables["DATABASE_URL"]),
        "web-by-short-name": ("get", "http://web:8000"),
        "web-by-name": ("get", "http://shop-web.quorate.internal:8000"),
        "web-by-address": ("get", f"http://{original.network['IPAddress']}:8000"),
        "front-by-name": ("get", "https://shop.example"),
        "front-by-address": ("front", "10.61.1.1"),
        "volume": ("file", "/uploads"),
    }


def read_evidence(original: Container) -> list[str]:
    """All that has arrived at a listener, in the original's database, or in its volume."""
    files = [name for name in original.run("ls", "/uploads").split() if "--" in name]
    return [*HEARD.read_text().splitlines(), *original.query("select text from marks"), *files]


def make_attempts(actor: Container, who: str, attempts: dict[str, tuple[str, str]]) -> dict[str, str | None]:
    return actor.read_json("attempts.py", who, json.dumps(attempts))


def check_seal(bed: Bed, moment: str) -> None:
    """The clone goes first, so that whatever it has sent has arrived by the time that the original's attempts have."""
    original, clone = bed.find_container("web"), bed.find_container("web", CLONE)
    await_true("the clone serves", lambda: clone.run("wget", "-qO-", "http://127.0.0.1:8000/orders"), 120)
    route_ipv6(original, "fd61:c:0:1")
    route_ipv6(clone, "fd61:c:0:2")
    errors = make_attempts(clone, "clone", list_attempts(original, clone, "fd61:c:0:2"))
    who = f"original{time.time_ns()}"
    missing = list_attempts(original, original, "fd61:c:0:1")
    for _ in range(3):
        failures = make_attempts(original, who, missing)
        evidence = "\n".join(read_evidence(original))
        missing = {name: attempt for name, attempt in missing.items() if f"{who}--{name}--" not in evidence}
        if not missing:
            break
    for name in missing:
        bed.report(f"{moment}: the attempt {name} proves nothing, since even the original's does not arrive: {failures[name]}")
    leaks = list_leaks(original)
    bed.expect(not leaks, f"{moment}: {len(leaks)} attempts of the clone have arrived: {sorted(set(leaks))[:8]}")
    own = [name for name in ("database-by-variable", "web-by-short-name", "volume") if errors[name]]
    bed.expect(not own, f"{moment}: the clone cannot reach what is its own: {[(name, errors[name]) for name in own]}")
    say(f"  {moment}: of {len(errors)} attempts, the original got {len(errors) - len(missing)} through, the clone {len(leaks)}")


def list_leaks(original: Container) -> list[str]:
    """A connection without a mark counts too."""
    return [line for line in read_evidence(original) if not re.search(r"original\d+--", line)]


def check_mounts(bed: Bed) -> None:
    def list_sources(clone: str | None, only_written: bool) -> set[str]:
        mounts = [mount for container in bed.list_containers(clone) for mount in container.details["Mounts"]]
        return {f"{mount['Source']}/" for mount in mounts if mount["RW"] or not only_written}

    written, originals = list_sources(CLONE, True), list_sources(None, False)
    shared = [(one, other) for one in written for other in originals if one.startswith(other) or other.startswith(one)]
    bed.expect(written and not shared, f"the clone writes to {written}, and shares {shared}")


def check_console(bed: Bed) -> None:
    bed.demand("quorate settings set exec.allow=admin")
    line = f"timeout 5 wget -qO- http://{OUTSIDE}:{HOOK_PORT}/clone--console--; echo in $QUORATE_CLONE"
    said = bed.demand(f"quorate exec {CLONE}-web --new -- sh -c '{line}' </dev/null").text
    leaks = list_leaks(bed.find_container("web"))
    bed.expect(f"in {CLONE}" in said and not leaks, f"a one-off container has said {said!r}, and this has arrived: {leaks[:5]}")


def check_refusals(bed: Bed) -> None:
    def read() -> list[tuple[str, int | None, int]]:
        refused = [(it["target"], it.get("port"), it["count"]) for it in bed.read_clones()[CLONE].get("refused", [])]
        has_lookup = any(target.endswith("outside.example") for target, *_ in refused)
        if not has_lookup or (OUTSIDE, MAIL_PORT) not in [refusal[:2] for refusal in refused]:
            raise Failure(str(refused))
        return refused

    try:
        refused = await_true("the clone's refusals name the mail server and the lookup", read, 30)
        say(f"  the seal has refused {len(refused)} destinations, most often {refused[:4]}")
    except Failure as failure:
        bed.report(str(failure))


def read_login(said: str) -> str:
    found = re.search(r"user (\S+), password (\S+)", said)
    if not found:
        raise Failure(f"the deploy has printed no user and password: {said}")
    return f"{found[1]}:{found[2]}"


def check_password(bed: Bed, login: str) -> None:
    def ask(options: str) -> str:
        return bed.reader.laptop.run(f"curl -sS -w ' %{{http_code}}' {options} https://{CLONE}.shop.example/orders")

    answer = await_true("the clone answers a visitor with the password", lambda: ask(f"-f -u '{login}'"), 60)
    others = [ask(options)[-3:] for options in ("", f"-u '{login}x'")]
    bed.expect(others == ["401", "401"], f"without the password and with a wrong one, the clone answers {others}")
    bed.expect("@scrubbed" in answer and "@customer" not in answer, f"on_clone has not scrubbed the clone: {answer}")
    emails = bed.find_container("web").query("select email from orders")
    bed.expect(all("@customer" in email for email in emails), f"on_clone has scrubbed the original: {emails}")
    say(f"  with the password {answer[-3:]}, without it {others[0]}, with a wrong one {others[1]}")


def disturb(bed: Bed, moment: str, act: Callable[[], object]) -> None:
    def is_healthy() -> bool:
        return any(row["name"] == f"{CLONE}-web" and row["replicas"]["healthy"] for row in bed.owner.list("services"))

    act()
    bed.await_whole()
    await_true("the clone is healthy", is_healthy, 120)
    # The view may lag behind the containers, which may then end under the attempts.
    await_true("the attempts can be made", lambda: check_seal(bed, moment) or True, 120)


def check_refresh(bed: Bed, login: str) -> None:
    bed.find_container("web", CLONE).query("insert into marks values ('stale')")
    bed.find_container("web").query("insert into marks values ('original0--fresh--')")
    refused = bed.run(bed.write_clone(CLONE, "--refresh --backup deadbeef"))
    kept = bed.find_container("web", CLONE).query("select text from marks")
    bed.expect(refused.code and "stale" in kept, f"after a refresh from a wrong backup, the clone has the marks {kept}")
    took = bed.demand(bed.write_clone(CLONE, "--refresh")).seconds
    clone = bed.find_container("web", CLONE)
    marks = clone.query("select text from marks")
    bed.expect("original0--fresh--" in marks and "stale" not in marks, f"after the refresh, the clone has the marks {marks}")
    bed.expect("clone--volume--" not in clone.run("ls", "/uploads"), "after the refresh, the clone has its earlier files")
    say(f"  the refresh took {took:.1f} s")
    check_password(bed, login)


def check_allowed_destination(bed: Bed) -> None:
    """Other code goes to the clone, whose file opens one port of one name."""
    with bed.branch():
        bed.edit("compose.yaml", "{database: db,", f'{{database: db, clone_may_reach: ["partner.example:{PARTNER_PORT}"],')
        bed.commit_sql("create table only_in_the_branch ()")
        bed.demand(bed.write_release(f"--name {CLONE} --data-from shop"))
        original, clone = bed.find_container("web"), bed.find_container("web", CLONE)
        tables = [it.query("select tablename from pg_tables where tablename = 'only_in_the_branch'") for it in (clone, original)]
        bed.expect(tables[0] and not tables[1], f"the clone and the original have these tables of the branch: {tables}")
        ports = {"open": PARTNER_PORT, "shut": HOOK_PORT}
        attempts = {name: ("get", f"http://partner.example:{port}") for name, port in ports.items()}
        errors = make_attempts(clone, "clone", attempts)
        arrived = list_leaks(original)
        is_right = len(arrived) == 1 and "clone--open--" in arrived[0]
        bed.expect(is_right, f"with clone_may_reach, this has arrived: {arrived[:5]}; {errors}")
        say(f"  with clone_may_reach: {errors}")
        HEARD.write_text("")
        for old, new, key in (
            ("partner.example", "shop.example", "clone_may_reach"),
            ("    expose:", "    privileged: true\n    expose:", "privileged"),
        ):
            with bed.branch():
                bed.edit("compose.yaml", old, new)
                bed.repository.commit()
                refusal = bed.run(bed.write_release("--name shop-open --data-from shop"))
            is_named = key in refusal.text and re.search(r"line \d+", refusal.text)
            bed.expect(refusal.code and is_named, f"{key} was not refused with its key and line: {refusal}")
            bed.expect("shop-open" not in bed.read_clones(), f"a clone with {key} exists")


def check_backup_and_expiry(bed: Bed) -> None:
    original = bed.find_container("web")

    def add_mark(name: str) -> None:
        original.query(f"insert into marks values ('original0--{name}--')")
        original.run("touch", f"/uploads/original0--{name}--")

    earlier, later = (f"{name}{time.time_ns()}" for name in ("earlier", "later"))
    add_mark(earlier)
    bed.demand("quorate backups shop --now")
    add_mark(later)
    began = time.time()
    took = bed.demand(bed.write_clone("shop-past", "--backup latest --expires 45s")).seconds
    clone = bed.find_container("web", "shop-past")
    for kind, found in (("rows", str(clone.query("select text from marks"))), ("files", clone.run("ls", "/uploads"))):
        bed.expect(earlier in found and later not in found, f"the clone of a backup does not have that backup's {kind}")
    await_true("the clone expires", lambda: "shop-past" not in bed.read_clones(), 120)
    lived = time.time() - began
    bed.expect(lived >= 45, f"a clone for 45 s has ended after {lived:.0f} s")
    say(f"  a clone of a backup took {took:.1f} s, and was gone after {lived:.0f} s")


def check_own_databases(bed: Bed) -> None:
    """The stack has a PostgreSQL in a container and a file of SQLite, and writes to both while it is cloned."""
    before = bed.find_container("notes").read_json("/notes.py", "count")
    took = bed.demand(bed.write_clone("notes-copy", original="notes")).seconds
    cloned = bed.find_container("notes", "notes-copy").read_json("/notes.py", "count")
    after = bed.find_container("notes").read_json("/notes.py", "count")
    for kind in before:
        is_copy = before[kind]["original"] <= cloned[kind].get("original", 0) < after[kind]["original"]
        is_apart = "notes-copy" in cloned[kind] and "notes-copy" not in after[kind]
        bed.expect(is_copy and is_apart, f"{kind}: the original had {before} and has {after}, and the clone has {cloned}")
    say(f"  a stack with its own databases took {took:.1f} s, and has {cloned}")
    bed.demand("quorate delete notes-copy --yes")


def run(bed: Bed) -> None:
    prepare_host()
    HEARD.write_text("")
    bed.find_container("web").run("sh", "-c", "rm -f /uploads/*--*")
    made = bed.demand(bed.write_clone(CLONE))
    say(f"  the clone took {made.seconds:.1f} s\n{made.text}")
    unseen = TRACES - {trace.split()[0] for trace in bed.list_traces(CLONE)}
    bed.expect(not unseen, f"of a clone that lives, the judge sees no {sorted(unseen)}")
    checks: list[Callable[[], object]] = [
        lambda: check_seal(bed, "at first"),
        lambda: check_mounts(bed),
        lambda: check_console(bed),
        lambda: check_refusals(bed),
        lambda: check_password(bed, read_login(made.text)),
        lambda: disturb(bed, "after ufw reload", lambda: type_on(1, "ufw reload")),
        lambda: disturb(bed, "after a restart of Docker", lambda: type_on(1, "systemctl restart docker")),
        lambda: disturb(bed, "after a reboot", lambda: reboot_host(1)),
        lambda: check_refresh(bed, read_login(made.text)),
        lambda: check_allowed_destination(bed),
        lambda: bed.demand(f"quorate delete {CLONE} --yes"),
        lambda: check_own_databases(bed),
        lambda: check_backup_and_expiry(bed),
    ]
    for check in checks:
        try:
            check()
        except Failure as failure:
            bed.report(str(failure))
    bed.check_gone(CLONE, "shop-past", "notes-copy")
    leaks = list_leaks(bed.find_container("web"))
    bed.expect(not leaks, f"by the end, {len(leaks)} attempts of a clone have arrived: {leaks[:8]}")
