"""Brings a join token to a peer that has no node yet. Such a peer waits on the port that its node will use.

One connection carries a greeting, its answer, and a confirmation that may hold a token. Each message has a random nonce,
is encrypted and then authenticated with the peers' secret, and is bound to the message before it. Only the greeting could
be a recording, so it has no effect until it is confirmed.
"""

from __future__ import annotations

import contextlib
import enum
import hashlib
import hmac
import json
import os
import socket
import threading
import time
from typing import Callable, NamedTuple

from .client import Json

_TIMEOUT = 3.0
_MAX_LINE = 16384


class Peer(NamedTuple):
    identifier: str
    host: str
    port: int


class Presence(enum.Enum):
    ABSENT = "does not answer"
    WAITING = "waits for a cluster"
    BUSY = "runs a node, or has another secret or other peers"


def derive_key(secret: str) -> bytes:
    """Slow on purpose: whoever receives a greeting can test guesses of the secret against it."""
    return hashlib.pbkdf2_hmac("sha512", secret.encode(), b"quorate qcluster invitations", 210_000, 64)


class _Channel:
    """Python's own library has no cipher, so SHAKE-256 of key and nonce is the key stream, and an HMAC covers the result."""

    def __init__(self, connection: socket.socket, key: bytes) -> None:
        self._connection, self._key, self._last_tag = connection, key, bytes(32)

    def send(self, message: Json) -> None:
        nonce = os.urandom(32)
        body = nonce + self._apply_key_stream(nonce, json.dumps(message).encode())
        self._connection.sendall((self._next_tag(body) + body).hex().encode() + b"\n")

    def receive(self) -> Json:
        line, deadline = b"", time.monotonic() + _TIMEOUT
        while not line.endswith(b"\n"):
            self._connection.settimeout(max(deadline - time.monotonic(), 0.001))
            part = self._connection.recv(_MAX_LINE)
            line += part
            # The nodes of a cluster that this peer once belonged to call here too, and must not hold it up.
            if not part or len(line) > _MAX_LINE or not line.strip().isalnum():
                raise ValueError("this is no message of a peer")
        data = bytes.fromhex(line.decode())
        if not hmac.compare_digest(data[:32], self._next_tag(data[32:])):
            raise ValueError("the peer has another secret")
        return dict(json.loads(self._apply_key_stream(data[32:64], data[64:])))

    def _next_tag(self, body: bytes) -> bytes:
        self._last_tag = hmac.digest(self._key[32:], self._last_tag + body, "sha256")
        return self._last_tag

    def _apply_key_stream(self, nonce: bytes, data: bytes) -> bytes:
        stream = hashlib.shake_256(self._key[:32] + nonce).digest(len(data))
        return bytes(byte ^ stream[at] for at, byte in enumerate(data))


class Invitations:
    """Both ends of the exchange. `advertised` is this peer as the others' configurations name it.

    `is_key_shared` says that the account's other applications have the same key. Their peers may have the same
    identifiers too, so only the port shows that a greeting was relayed from one of them.
    """

    def __init__(self, me: Peer, peers: list[Peer], key: bytes, is_key_shared: bool = False) -> None:
        self._is_key_shared = is_key_shared
        self._me, self._peers, self._key = me, {peer.identifier: peer for peer in peers}, key
        self.advertised = me
        self.token: str | None = None
        self._listener: tuple[socket.socket, threading.Thread] | None = None

    def greet(self, peer: Peer, make_token: Callable[[], str] | None = None) -> Presence:
        """With `make_token`, invites the peer if it waits."""
        try:
            connection = socket.create_connection((peer.host, peer.port), 1.0)
        except OSError:
            return Presence.ABSENT
        with connection, contextlib.suppress(OSError, ValueError):
            channel = _Channel(connection, self._key)
            channel.send({"from": self._me.identifier, "to": peer})
            _, self.advertised = self._read_greeting(channel)
            channel.send({"token": make_token() if make_token else None})
            return Presence.WAITING
        return Presence.BUSY

    def listen(self) -> socket.socket:
        return socket.create_server(self._me[1:], family=socket.AF_INET6 if ":" in self._me.host else socket.AF_INET)

    def start_waiting(self) -> None:
        self.token = None
        listener = self.listen()
        thread = threading.Thread(target=self._answer_greetings, args=(listener,), name="quorate invitations", daemon=True)
        self._listener = listener, thread
        thread.start()

    def stop_waiting(self) -> None:
        """Frees the port, also if a forked child has the socket. `token` does not change afterwards."""
        if self._listener:
            (listener, thread), self._listener = self._listener, None
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
            listener.close()

    def _read_greeting(self, channel: _Channel) -> tuple[Peer, Peer]:
        """Returns the sender, and this peer as the sender knows it."""
        greeting = channel.receive()
        addressee = Peer(*greeting["to"])
        is_relayed = self._is_key_shared and addressee.port != self._me.port
        if greeting["from"] not in self._peers or addressee.identifier != self._me.identifier or is_relayed:
            raise ValueError("the peer belongs to another application")
        return self._peers[greeting["from"]], addressee

    def _answer_greetings(self, listener: socket.socket) -> None:
        while self._listener:
            with contextlib.suppress(OSError, ValueError), listener.accept()[0] as connection:
                if not self.token:
                    channel = _Channel(connection, self._key)
                    sender, addressee = self._read_greeting(channel)
                    channel.send({"from": self._me.identifier, "to": sender})
                    self.advertised, self.token = addressee, channel.receive()["token"]
