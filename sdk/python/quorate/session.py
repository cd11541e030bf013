"""A program's membership of a group. It is renewed in the background, and opened anew if it has ended."""

import collections
import contextlib
import copy
import json
import logging
import math
import os
import socket
import threading
import time

from .client import CALL_TIMEOUT, Client, Error, NotFound, Unavailable, parse_metadata, quote_name

log = logging.getLogger("quorate")

Leader = collections.namedtuple("Leader", "host port identifier metadata token")

_NOTHING_KNOWN = {"is_leader": False, "leader": None, "attempts": []}


def _read_clock():
    """A clock that goes on while the host is suspended, which time.monotonic() does not."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class Session:
    """Joins `group`: with `campaign` to lead it, with `host` to be listed in the catalogue. `ttl` is in seconds.

    Raises if the cluster refuses it. While no node answers, it goes on trying in the background.
    """

    def __init__(
        self, group, identifier=None, *, campaign=False, host="", port=0, metadata=None, tags=(), ttl=3.0, max_runs=0, client=None
    ):
        self.group = group
        self.identifier = identifier or f"{socket.gethostname()}-{os.getpid()}"
        self._client = copy.copy(client or Client())
        self._ttl = ttl
        self._membership = {
            "identifier": self.identifier,
            "ttl_ms": max(math.ceil(ttl * 1000), 1),
            "host": host,
            "port": int(port),
            "metadata": "" if metadata is None else json.dumps(metadata),
            "tags": list(tags),
            "campaign": campaign,
            "max_runs": max_runs,
        }
        self._pid = os.getpid()
        self._changed = threading.Condition()
        self._is_closed = False
        self._id = None
        # One value, so that a status is never read with the time of another.
        self._renewal = (_NOTHING_KNOWN, 0.0)
        with contextlib.suppress(Unavailable):
            self._open_session()
        threading.Thread(target=self._keep_renewing, name=f"quorate {group}", daemon=True).start()

    def is_leader(self):
        """False before it can be true for any other member, whatever happens to the network or to this process."""
        return self._valid_status()["is_leader"]

    def fencing_token(self):
        """Its token while it leads. A process may stand still between asking and acting: only storage can refuse that."""
        status = self._valid_status()
        return status["leader"]["token"] if status["is_leader"] else None

    def get_leader_info(self):
        """None if nobody leads, or the cluster has not been heard for a ttl."""
        it = self._valid_status()["leader"]
        return it and Leader(it["host"], it["port"], it["identifier"], parse_metadata(it["metadata"]), it["token"])

    def wait_until_leader(self, timeout=None):
        """True as soon as it leads; False after `timeout` seconds."""
        with self._changed:
            self._changed.wait_for(lambda: self._is_closed or self.is_leader(), timeout)
        return self.is_leader()

    def close(self):
        """Leaves; the next candidate leads at once."""
        if os.getpid() != self._pid:
            return
        with self._changed:
            self._is_closed = True
            session, self._id = self._id, None
            self._changed.notify_all()
        # Attempts that are under way get until the session runs out to stop.
        if session and not self._renewal[0]["attempts"]:
            # If no node takes this, the session runs out.
            with contextlib.suppress(Error):
                self._client.call_any("session/close", {"session": session})

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def _valid_status(self):
        status, valid_until = self._renewal
        # A forked child has a copy of all this, and is not the one that leads.
        is_valid = not self._is_closed and os.getpid() == self._pid and _read_clock() < valid_until
        return status if is_valid else _NOTHING_KNOWN

    def _open_session(self):
        timeout = min(max(self._ttl, 1.0), CALL_TIMEOUT)
        self._id = self._client.call_any(f"sessions/{quote_name(self.group)}", self._membership, timeout)["session"]
        return self._id

    def _keep_renewing(self):
        index, failures = "", 0
        while not self._is_closed:
            try:
                request = {"session": self._id or self._open_session(), "index": index}
                # From before it is sent: the cluster counts from when it comes.
                valid_until = _read_clock() + self._ttl
                status = self._client.call_node("session/keep", request, self._ttl / 2)
                self._renewal, index, failures = (status, valid_until), status["index"], 0
            except Error as error:
                if isinstance(error, NotFound):
                    with self._changed:
                        self._renewal, self._id = (_NOTHING_KNOWN, 0.0), None
                if not failures and not self._is_closed:
                    log.warning("the session in %s is not renewed: %s", self.group, error)
                # Time is short now, so the next answer is not to wait for news.
                index, failures = "", failures + 1
                self._client.back_off(failures)
            with self._changed:
                self._changed.notify_all()
        self.close()
