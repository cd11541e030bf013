"""Follows who offers a service, and spreads calls over them."""

from __future__ import annotations

import contextlib
import copy
import itertools
import os
import threading
import time
from typing import Any, Callable, NamedTuple

from .client import CALL_TIMEOUT, Client, Error, Unavailable, parse_metadata, quote_name


class Endpoint(NamedTuple):
    """Where a healthy instance, or a registered program, is reached."""

    id: str
    host: str
    port: int
    tags: list[str]
    metadata: Any


class _Listing(NamedTuple):
    endpoints: list[Endpoint]
    version: str
    is_stale: bool


# How long a node may keep its answer back while nothing changes. One that hangs is noticed only after that.
_WAIT_MS = 5000


def _weigh_pair(key: object, endpoint: Endpoint) -> int:
    """FNV-1a, mixed once more since ids differ in their last byte alone."""
    total = 0xCBF29CE484222325
    for byte in f"{key}\0{endpoint.id}".encode():
        total = (total ^ byte) * 0x100000001B3 % 2**64
    return (total ^ total >> 32) * 0x9E3779B97F4A7C15 % 2**64


class Resolver:
    """The healthy `endpoints` of one service. While no node with a quorum answers they stay, and `is_stale` is true.

    Raises Unavailable if no node can tell at first whether the service has endpoints.
    """

    def __init__(self, service: str, client: Client | None = None) -> None:
        self.service = service
        self._client = copy.copy(client or Client())
        self._is_closed = False
        self._on_change: Callable[[], None] = lambda: None
        self._listing = _Listing([], "", True)
        self._was_current = False
        deadline = time.monotonic() + CALL_TIMEOUT
        self._ask_each_node()
        # A node that has just started knows within a heartbeat or two.
        while self._listing.is_stale and not self._listing.endpoints:
            if time.monotonic() > deadline:
                raise Unavailable(f"no node can tell now where {service} runs; see `quorate catalogue {service}`")
            time.sleep(0.1)
            self._ask_each_node()
        self._followers = {os.getpid(): object()}
        self._start_following()

    @property
    def endpoints(self) -> list[Endpoint]:
        return self._read_listing().endpoints

    @endpoints.setter
    def endpoints(self, endpoints: list[Endpoint]) -> None:
        """The next answer of a node replaces what is set here."""
        self._listing = self._read_listing()._replace(endpoints=endpoints)

    @property
    def is_stale(self) -> bool:
        return self._read_listing().is_stale or self._is_closed

    @is_stale.setter
    def is_stale(self, is_stale: bool) -> None:
        self._listing = self._read_listing()._replace(is_stale=is_stale)

    def pick_endpoint(self, near: object = None) -> Endpoint | None:
        """Each in turn; or the same one for the key `near`, for as long as that is listed. None if there is none."""
        endpoints = self.endpoints
        if not endpoints:
            return None
        if near is not None:
            return max(endpoints, key=lambda it: _weigh_pair(near, it))
        return endpoints[next(self._turns) % len(endpoints)]

    def close(self) -> None:
        self._is_closed = True
        self._on_change()

    def _read_listing(self) -> _Listing:
        # A forked child has no thread that follows. Its first caller starts one. A lock could be inherited while it is
        # held, so the atomic setdefault chooses that caller.
        caller = object()
        if self._followers.setdefault(os.getpid(), caller) is caller and not self._is_closed:
            self._listing = self._listing._replace(is_stale=True)
            with contextlib.suppress(Error):
                self._ask_each_node()
            self._start_following()
        return self._listing

    def _start_following(self) -> None:
        self._turns = itertools.count(os.getpid())
        threading.Thread(target=self._follow_listing, name=f"quorate {self.service}", daemon=True).start()

    def _ask_each_node(self) -> None:
        """Stops at the first current answer. Raises if no node answers."""
        errors = []
        for _ in range(self._client.count_nodes()):
            try:
                self._ask_node()
            except Error as error:
                errors.append(error)
            if not self._listing.is_stale:
                return
        if len(errors) == self._client.count_nodes():
            raise errors[-1]

    def _ask_node(self) -> None:
        """Waits for a change if the listing is current."""
        known = self._listing
        path, timeout = f"catalogue/{quote_name(self.service)}", CALL_TIMEOUT
        if not known.is_stale:
            path, timeout = f"{path}?index={known.version}&wait_ms={_WAIT_MS}", timeout + _WAIT_MS / 1000
        answer = self._client.call_node(path, timeout=timeout)
        try:
            rows = answer["endpoints"]
            endpoints = [Endpoint(it["id"], it["host"], it["port"], it["tags"], parse_metadata(it["metadata"])) for it in rows]
            listing = _Listing(endpoints, answer["index"], answer["stale"])
        except (KeyError, TypeError) as error:
            self._client.switch_node()
            raise Unavailable("the answer is not from a Quorate node") from error
        if listing.is_stale:
            self._client.switch_node()
            # A node that is cut off may know less than was known here.
            if not endpoints or (self._was_current and known.endpoints):
                listing = self._listing._replace(is_stale=True)
        self._was_current |= not listing.is_stale
        self._listing = listing

    def _follow_listing(self) -> None:
        failures = 0
        while not self._is_closed:
            try:
                self._ask_node()
            except Error:
                self._listing = self._listing._replace(is_stale=True)
            self._on_change()
            failures = failures + 1 if self._listing.is_stale else 0
            self._client.back_off(failures)
