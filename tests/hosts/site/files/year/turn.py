"""One step of the year, as the checks see it: the state before it, what it may cost, and what came of it."""

import time

from hosts import HOSTS, await_true, say
from project import APPLICATIONS, MAX_LOSS_SECONDS
from witness import fetch, list_processes


class Turn:
    def __init__(self, number, draw, owner, witness):
        self.number = number
        self.draw = draw
        self.owner = owner
        self.witness = witness
        self.began = time.time()
        self.began_on_old_release = owner.is_on_old_release
        self.processes_before = list_processes()
        self.nodes_before = owner.read_nodes()
        self.left_behind_before = owner.list_data_left_behind()
        self.finds = []
        # The visitors cannot confirm an outage during their pause.
        self.has_paused_visitors = False
        # The hosts that suffered a fault. A step without any is planned work.
        self.struck = set()
        # For each application, a test of whether an acknowledged write may be missing.
        self.may_lose = {}
        # The applications whose loss `quorate state` need not name.
        self.may_lose_silently = set()
        # The services whose loss the owner has chosen, or was told about.
        self.known_losses = set()
        # `settle` fills these in.
        self.pages = {}
        self.read_at = None

    def report(self, find):
        self.finds.append(find)
        say(f"  WRONG {find}")

    def strike(self, role):
        """Returns the host with this role, and notes that it is about to suffer a fault."""
        host = self.owner.find_host(role)
        self.struck.add(host)
        say(f"  host {host} runs {sorted(process.program for process in list_processes() if process.host == host)}")
        return host

    def allow_loss(self, application, since):
        """Allows the loss of the writes from this time until the application's current process ends."""
        self.witness.await_writes(application)
        last = self.witness.writes[application][-1]

        def may_lose(write):
            return write.acknowledged >= since and (write.sent < last.sent or write.run == last.run)

        self.may_lose[application] = may_lose

    def allow_start_on_copy(self, host, *applications):
        """Allows those that run on the host to lose what their standby copy lacks, by Quorate's own word."""
        for name in applications:
            if self.owner.find_host(name) == host:
                self.allow_loss(name, max(self.owner.read_copy_time(name), time.time() - MAX_LOSS_SECONDS))

    def settle(self):
        """Ends all faults, waits until the site is whole, and reads every application through every front."""
        self.owner.end_faults()
        await_true("the site is whole", self.owner.check_whole)
        self.witness.await_writes(*APPLICATIONS)
        self.known_losses |= {service for service, _ in self.owner.list_data_left_behind() - self.left_behind_before}
        self.read_at = time.time()
        for name in APPLICATIONS:
            self.pages[name] = await_true(f"all fronts serve {name}", lambda name=name: [fetch(host, name) for host in HOSTS])
