"""Follows who offers a service, and spreads calls over them."""

import collections
import copy
import itertools
import os
import threading

from .client import CALL_TIMEOUT, Client, Error, parse_metadata, quote_name

Endpoint = collections.namedtuple("Endpoint", "id host port tags metadata")

# How long a node may keep its answer back while nothing changes. One that hangs is noticed only after that.
_WAIT_MS = 5000


def _weigh_pair(key, endpoint):
    """FNV-1a, mixed once more since ids differ in their last byte alone."""
    total = 0xCBF29CE484222325
    for byte in f"{key}\0{endpoint.id}".encode():
        total = (total ^ byte) * 0x100000001B3 % 2**64
    return (total ^ total >> 32) * 0x9E3779B97F4A7C15 % 2**64


class Resolver:
    """The healthy `endpoints` of one service. While no node with a quorum answers they stay, and `is_stale` is true."""

    def __init__(self, service, client=None):
        self._client = copy.copy(client or Client())
        self._path = f"catalogue/{quote_name(service)}"
        self._turns = itertools.count(os.getpid())
        self._is_closed = False
        self._take_listing(self._client.call_any(self._path))
        threading.Thread(target=self._follow_listing, name=f"quorate {service}", daemon=True).start()

    def pick_endpoint(self, near=None):
        """Each in turn; or the same one for the key `near`, for as long as that is listed. None if there is none."""
        endpoints = self.endpoints
        if near is not None:
            return max(endpoints, key=lambda it: _weigh_pair(near, it), default=None)
        return endpoints[next(self._turns) % len(endpoints)] if endpoints else None

    def close(self):
        self._is_closed = True

    def _take_listing(self, listing):
        self.endpoints = [
            Endpoint(it["id"], it["host"], it["port"], it["tags"], parse_metadata(it["metadata"])) for it in listing["endpoints"]
        ]
        self._index, self.is_stale = listing["index"], listing["stale"]

    def _follow_listing(self):
        failures = 0
        while not self._is_closed:
            path = f"{self._path}?index={'' if failures else self._index}&wait_ms={_WAIT_MS}"
            try:
                listing = self._client.call_node(path, timeout=_WAIT_MS / 1000 + CALL_TIMEOUT)
            except Error:
                listing = None
            if listing and not listing["stale"]:
                self._take_listing(listing)
                failures = 0
                continue
            # What a node knows that is cut off may be older than what is known here.
            if listing:
                self._client.switch_node()
            self.is_stale, failures = True, failures + 1
            self._client.back_off(failures)
