"""For programs that were written for QCluster: its configuration, as it stands, makes a session."""

from __future__ import annotations

import os
from typing import Any, Iterable

from ._invitations import Peer
from ._own_node import OwnNode, OwnNodeClient
from .client import Error, Json, Refused
from .session import Leader, Session


class QCluster(Session):
    """Joins `group`; without one that of QUORATE_GROUP, else its own service, else "qcluster".

    The group is never made of the peers' names: two files that differ by a peer would then elect two leaders.
    """

    _may_run_node = False

    def __init__(
        self,
        identifier: str = "",
        listen_host: str = "localhost",
        listen_port: int | str = 0,
        peers: Iterable[Json] = (),
        group: str | None = None,
        leaderless: bool = False,
        *,
        secret: str | None = None,
        **options: Any,
    ) -> None:
        peers = list(peers)
        self.listen_host, self.listen_port = listen_host, int(listen_port)
        self._peers = {peer.get("identifier"): peer for peer in peers}
        self._node = None
        has_peers = any(peer.get("identifier") != identifier for peer in peers)
        named_group = group or os.environ.get("QUORATE_GROUP") or os.environ.get("QUORATE_SERVICE")
        names_cluster = options.get("client") or os.environ.get("QUORATE_HTTP") or "QUORATE_API_TOKEN" in os.environ
        # A group without peers has its other members in a cluster. With a node of its own, each of them would lead.
        if not self._may_run_node or names_cluster or (named_group and not has_peers):
            group = named_group
        else:
            me = Peer(identifier, listen_host, self.listen_port)
            self._node = OwnNode(me, _list_other_peers(identifier, peers), secret or os.environ.get("QCLUSTER_SECRET"))
            options["client"] = OwnNodeClient(self._node)
        try:
            super().__init__(
                group or "qcluster", identifier, campaign=not leaderless, host=listen_host, port=listen_port, **options
            )
        except BaseException:
            if self._node:
                self._node.stop()
            raise

    def get_leader_info(self) -> Leader | None:
        """What the configuration says of that peer comes first: it may listen on 0.0.0.0, and not know its metadata."""
        leader = super().get_leader_info()
        if not leader:
            return None
        known = self._peers.get(leader.identifier, {})
        host, port = known.get("host", leader.host), int(known.get("port", leader.port))
        return leader._replace(host=host, port=port, metadata=known.get("metadata", leader.metadata))

    def close(self) -> None:
        # The renewing thread calls this too, and must not stop the node under the call that ends the session.
        is_first = not self._is_closed and os.getpid() == self._pid
        super().close()
        if self._node and is_first:
            self._node.stop()

    def _report_failure(self, error: Error) -> None:
        # The node reports by itself why it is not ready.
        if not self._node or self._node.client:
            super()._report_failure(error)


class StandaloneQCluster(QCluster):
    """The class that `from qcluster import QCluster` gives.

    If no cluster is named, the program runs a node of its own on `listen_port`, which forms a cluster with those of its
    peers. Peers on other hosts need the same `secret`, or QCLUSTER_SECRET.
    """

    _may_run_node = True


def _list_other_peers(identifier: str, peers: list[Json]) -> list[Peer]:
    """Refuses an incomplete entry: leaving it out would lower the majority."""
    others: dict[str, Peer] = {}
    for entry in peers:
        if not all(entry.get(key) for key in ("identifier", "host", "port")):
            raise Refused(f"the peer {entry!r} needs an identifier, a host and a port")
        peer = Peer(entry["identifier"], entry["host"], int(entry["port"]))
        if others.setdefault(peer.identifier, peer) != peer:
            raise Refused(f"two peers have the identifier {peer.identifier!r}; give each its own")
    return [peer for peer in others.values() if peer.identifier != identifier]
