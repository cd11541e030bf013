"""For programs that were written for QCluster: its configuration, as it stands, makes a session."""

import os

from .session import Session


class QCluster(Session):
    """Joins `group`; without one that of QUORATE_GROUP, else its own service, else "qcluster".

    The group is never made of the peers' names: two files that differ by a peer would then elect two leaders.
    """

    def __init__(self, identifier="", listen_host="localhost", listen_port=0, peers=(), group=None, leaderless=False, **options):
        self._peers = {peer.get("identifier"): peer for peer in peers}
        group = group or os.environ.get("QUORATE_GROUP") or os.environ.get("QUORATE_SERVICE") or "qcluster"
        super().__init__(group, identifier, campaign=not leaderless, host=listen_host, port=listen_port, **options)

    def get_leader_info(self):
        """What the configuration says of that peer comes first: it may listen on 0.0.0.0, and not know its metadata."""
        leader = super().get_leader_info()
        known = leader and self._peers.get(leader.identifier)
        return leader._replace(**{key: known[key] for key in ("host", "port", "metadata") if key in known}) if known else leader
