"""The step that brings a site from the last release to this one, as docs/compatibility.md and the changelog say."""

from accounts import open_accounts
from graphs import begin_counts
from hosts import HOSTS, await_true, say, type_on
from owner import WAIT
from project import APPLICATIONS
from turn import Turn
from witness import list_processes

# These need nothing that the last release lacks.
OLD_STEPS = ("release:web", "release:shop", "release:notes", "change_replicas", "move", "database:switchover", "death:shop")
RUNS_INSTALLED_PROGRAM = 'test "$(/proc/$(systemctl show -p MainPID --value quorate)/exe --version)" = "$(quorate --version)"'


def upgrade_host(turn: Turn, host: int) -> None:
    said = type_on(host, "dpkg -i quorate_*.deb")
    if "later: systemctl restart quorate" in said:
        type_on(host, "systemctl restart quorate")
    await_true(f"host {host} runs the new program", lambda: type_on(host, f"{RUNS_INSTALLED_PROGRAM}; quorate nodes"))
    await_true("the site is whole", turn.owner.check_whole)
    turn.witness.await_writes(*APPLICATIONS, count=10)


def upgrade(turn: Turn) -> None:
    owner = turn.owner
    say(owner.quorate("version --cluster"))
    owner.quorate("snapshot save /root/before-upgrade")
    leader = owner.find_host("leader")
    for host in [*(host for host in HOSTS if host != leader), leader]:
        upgrade_host(turn, host)
    if ended := turn.processes_before - list_processes():
        turn.report(f"the new packages ended {sorted(ended)}")
    owner.quorate(f"restart front {WAIT}")
    say(owner.quorate("version --finish-upgrade"))
    owner.is_on_old_release = False
    owner.project.has_database = True

    owner.deploy_album_file()
    for application in APPLICATIONS:
        owner.deploy(application)
    await_true("the site is whole", owner.check_whole)
    turn.witness.await_writes(*APPLICATIONS)
    # Graphs, downtime and messages are judged only for this release.
    begin_counts(turn)
    open_accounts(turn)
    owner.set_receiver()
