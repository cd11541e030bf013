"""Runs a node beside a QCluster program that names no cluster. The node is a witness: it votes, and runs no services.

Once a majority of the peers wait for a cluster, the one with the lowest identifier founds it and invites the others.
That choice may go wrong without harm. A program campaigns only in a cluster that has a majority of the peers as members,
and a peer's folder belongs to one cluster, so there is at most one such cluster.
"""

from __future__ import annotations

import contextlib
import hashlib
import ipaddress
import json
import os
import re
import shutil
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from ._invitations import Invitations, Peer, Presence, derive_key
from .client import CALL_TIMEOUT, Client, Error, Json, Refused, Unavailable
from .session import log

_ROUND_SECONDS = 0.25
# How long something may take before it is reported, or no longer waited for.
_PATIENCE_SECONDS = 15.0
_WILDCARDS = ("", "0.0.0.0", "::")


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def _pin_localhost(peer: Peer) -> Peer:
    """The name has two addresses, and a node listens on one."""
    return peer._replace(host="127.0.0.1") if peer.host.lower() == "localhost" else peer


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()[:8]


def _name_node(peer: Peer) -> str:
    """An identifier may be any text, and a node's name may not."""
    is_name = re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,39}", peer.identifier)
    return peer.identifier if is_name else f"peer-{_digest(peer.identifier)}"


def _open_state_folder() -> Path:
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    folder = Path(os.environ.get("QCLUSTER_DIR") or f"{state}/qcluster").resolve()
    folder.mkdir(0o700, parents=True, exist_ok=True)
    if folder.stat().st_uid != os.geteuid() or folder.stat().st_mode & 0o022:
        raise Refused(f"other accounts can write to {folder}; set QCLUSTER_DIR to a private folder")
    return folder


def _load_local_secret(folder: Path) -> str:
    """The secret of this account's peers on loopback. The first of them creates it."""
    with tempfile.NamedTemporaryFile("w", dir=folder) as draft, contextlib.suppress(FileExistsError):
        print(os.urandom(32).hex(), file=draft, flush=True)
        os.fsync(draft.fileno())
        os.link(draft.name, folder / "secret")
    return (folder / "secret").read_text()


class OwnNode:
    """Starts the node and keeps it running. `client` is set while the program may campaign."""

    def __init__(self, me: Peer, peers: list[Peer], secret: str | None) -> None:
        me, peers = _pin_localhost(me), [_pin_localhost(peer) for peer in peers]
        is_local = all(_is_loopback(peer.host) for peer in peers)
        if is_local and me.host in _WILDCARDS and not secret:
            me = me._replace(host=peers[0].host if peers and ":" in peers[0].host else "127.0.0.1")
        if peers and not (me.identifier and me.port):
            raise Refused("a program with peers needs an identifier and a listen_port")
        if not secret and not (is_local and _is_loopback(me.host)):
            raise Refused("peers beyond loopback need a shared secret; set QCLUSTER_SECRET to the same random text for each")
        if secret and len(secret.strip()) < 32:
            raise Refused("the peers' secret has fewer than 32 characters; create one with `openssl rand -hex 32`")
        binary = shutil.which(os.environ.get("QCLUSTER_BINARY") or "quorate")
        if not binary:
            raise Refused("the program `quorate` was not found; install it in PATH, or set QCLUSTER_BINARY to its path")
        root = _open_state_folder()
        self._binary, self._me, self._peers = os.path.abspath(binary), me, peers
        self._majority = (len(peers) + 1) // 2 + 1
        self._folder = root / f"{_name_node(me)}-{_digest([me, sorted(peers)])}"
        key = derive_key((secret or _load_local_secret(root)).strip())
        self._invitations = Invitations(me, peers, key, is_key_shared=not secret)
        self._await_free_port()
        self.client: Client | None = None
        self._complaint, self._progress_at = "", time.monotonic()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._keep_running, name="quorate node", daemon=True)
        # The node ends when this pipe closes, even if the program is killed.
        self._hold: int | None = None
        os.register_at_fork(after_in_child=self._release_node)
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()

    def _await_free_port(self) -> None:
        """The node of a program that was just killed needs a moment to end."""
        deadline = time.monotonic() + 5
        while True:
            try:
                return self._invitations.listen().close()
            except OSError as error:
                if time.monotonic() > deadline:
                    raise Refused(f"cannot listen on {self._me.host}:{self._me.port}: {error.strerror}") from error
                time.sleep(0.05)

    def _release_node(self) -> None:
        hold, self._hold = self._hold, None
        if hold is not None:
            os.close(hold)

    def _complain(self, why: str) -> None:
        if why != self._complaint and time.monotonic() > self._progress_at + _PATIENCE_SECONDS:
            self._complaint = why
            log.warning("%s cannot take part in the election: %s (its node's folder is %s)", self._me[0], why, self._folder)

    def _keep_running(self) -> None:
        while not self._stopped.is_set():
            try:
                is_member = (self._folder / "identity").exists()
                token = None if is_member else self._await_invitation()
                if self._stopped.is_set():
                    return
                if not is_member:
                    self._write_config(is_founder=token is None)
                self._run_node(token)
            except (Error, OSError) as error:
                self._complain(str(error))
            self._stopped.wait(1)

    def _await_invitation(self) -> str | None:
        """Returns the join token, or None if this peer is to found the cluster."""
        self._invitations.start_waiting()
        try:
            # Several rounds, because a peer that is just starting its node looks absent.
            rounds = 0
            while self._peers and rounds < 3 and not self._stopped.wait(_ROUND_SECONDS) and not self._invitations.token:
                found = {peer: self._invitations.greet(peer) for peer in self._peers}
                waiting = [self._me, *(peer for peer in found if found[peer] is Presence.WAITING)]
                is_first = len(waiting) >= self._majority and min(waiting) == self._me
                rounds = rounds + 1 if is_first and Presence.BUSY not in found.values() else 0
                self._complain("; ".join(f"{peer.identifier} {presence.value}" for peer, presence in found.items()))
        finally:
            self._invitations.stop_waiting()
        return self._invitations.token

    def _write_config(self, is_founder: bool) -> None:
        host, advertised = self._me.host or "0.0.0.0", self._invitations.advertised
        config = {
            "node_id": _name_node(self._me),
            "bind_addr": f"[{host}]:{self._me.port}" if ":" in host else f"{host}:{self._me.port}",
            "grpc_port": 0,
            "http_port": 0,
            "data_dir": str(self._folder),
            "bootstrap": is_founder,
            "split_brain": {"role": "witness"},
            "history": {"max_mib": 0},
        }
        if self._peers:
            config["addresses"] = [{"segment": "default", "host": advertised.host, "port": advertised.port}]
        self._folder.mkdir(0o700, exist_ok=True)
        with open(self._folder / "node.json", "w", encoding="utf-8") as file:
            print(json.dumps(config, ensure_ascii=False), file=file, flush=True)
            os.fsync(file.fileno())

    def _run_node(self, token: str | None) -> None:
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("QUORATE_", "NOTIFY_"))}
        if token:
            environment["QUORATE_TOKEN"] = token
        output = self._folder / "node.out"
        command = [self._binary, "node", "--config", str(self._folder / "node.json"), "--hold", "0"]
        held, self._hold = os.pipe()
        try:
            with open(held, "rb") as pipe, open(output, "wb") as file:
                # In a session of its own, so that the node outlasts a Ctrl-C until the program has stepped down.
                node = subprocess.Popen(command, stdin=pipe, stdout=file, stderr=file, env=environment, start_new_session=True)
            is_abandoned = self._watch_node(node)
        finally:
            self.client = None
            self._release_node()
        try:
            node.wait(10)
        except subprocess.TimeoutExpired:
            node.kill()
            node.wait()
        if is_abandoned:
            shutil.rmtree(self._folder)
        elif not self._stopped.is_set():
            raise Unavailable(f"its node has ended: {' '.join(output.read_text(errors='replace').split())[-500:]}")

    def _connect(self, pid: int) -> Client:
        lock = json.loads((self._folder / "node.lock").read_text())
        if lock["pid"] != pid:
            raise Unavailable("its node is starting")
        address = re.sub(r"^0\.0\.0\.0", "127.0.0.1", lock["http"]).replace("[::]", "[::1]")
        return Client(address, (self._folder / "secret").read_text(), self._folder / "ca.pem")

    def _watch_node(self, node: subprocess.Popen[bytes]) -> bool:
        """Invites peers until the node ends. True if this peer has founded a cluster that nobody joins."""
        began = invited_at = time.monotonic()
        settled_rounds = 0
        while node.poll() is None and not self._stopped.wait(1 if self.client else _ROUND_SECONDS):
            try:
                client = self._connect(node.pid)
                members = {member["node"]: member["voter"] for member in client.call_node("raft")["members"]}
                present = self._invite_peers(client)
            except (Error, OSError, ValueError) as error:
                self._complain(str(error))
                continue
            now = time.monotonic()
            if Presence.WAITING in present.values():
                invited_at = now
            joined = sum(_name_node(peer) in members for peer in [self._me, *self._peers])
            if joined < self._majority:
                if list(members) == [_name_node(self._me)] and now > invited_at + 2 * _PATIENCE_SECONDS:
                    return True
                self._complain(f"only {joined} of {len(self._peers) + 1} peers have joined its cluster")
                continue
            # Until all who are here have their votes, the cluster would not survive the loss of its founder.
            have_votes = sum(members.values()) >= min((joined - 1) | 1, 5)
            settled_rounds = settled_rounds + 1 if have_votes and all(name in members for name in present) else 0
            if settled_rounds >= 3 or now > began + _PATIENCE_SECONDS:
                self.client, self._complaint, self._progress_at = client, "", now
        return False

    def _invite_peers(self, client: Client) -> dict[str, Presence]:
        """Greets the peers whose nodes are not alive in this cluster, and returns those that are not absent."""
        alive = {row["name"] for row in client.call_node("nodes")["items"] if row["state"] == "alive"}
        present: dict[str, Presence] = {}
        for peer in self._peers:
            presence = Presence.BUSY
            if _name_node(peer) not in alive:
                presence = self._invitations.greet(peer, lambda: str(client.call_node("join-tokens", {})["token"]))
            if presence is not Presence.ABSENT:
                present[_name_node(peer)] = presence
        return present


class OwnNodeClient(Client):
    """Calls the program's own node, whose port changes with each start."""

    def __init__(self, node: OwnNode) -> None:
        self._node = node

    def count_nodes(self) -> int:
        return 1

    def switch_node(self) -> None:
        """There is no other node."""

    def call_node(self, path: str, body: Json | None = None, timeout: float = CALL_TIMEOUT) -> Json:
        client = self._node.client
        if not client:
            raise Unavailable("a majority of the peers has not joined yet")
        return client.call_node(path, body, timeout)
