"""A program's membership of a group. It is renewed in the background, and opened anew if it has ended."""

from __future__ import annotations

import atexit
import contextlib
import copy
import json
import logging
import math
import os
import socket
import threading
import time
from typing import Any, Callable, Iterable, NamedTuple, TypeVar

from .client import CALL_TIMEOUT, Client, Error, Json, NotFound, Refused, Unavailable, parse_metadata, quote_name

log = logging.getLogger("quorate")

_Self = TypeVar("_Self", bound="Session")


class Leader(NamedTuple):
    """The leader of a group, with its fencing token."""

    host: str
    port: int
    identifier: str
    metadata: Any
    token: str


_NOTHING_KNOWN: Json = {"is_leader": False, "leader": None, "attempts": []}

_open_sessions: dict[int, Session] = {}


@atexit.register
def _close_open_sessions() -> None:
    """Exit handlers run in reverse order, so those that a program registers after the import still have their sessions."""
    with contextlib.ExitStack() as closing:
        for session in _open_sessions.copy().values():
            closing.callback(session.close)


def _read_clock() -> float:
    """A clock that goes on while the host is suspended, which time.monotonic() does not."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class Session:
    """Joins `group`: with `campaign` to lead it, with `host` to be listed in the catalogue. `ttl` is in seconds.

    Raises if the cluster refuses it. While no node answers, it goes on trying in the background.
    """

    def __init__(
        self,
        group: str,
        identifier: str | None = None,
        *,
        campaign: bool = False,
        host: str = "",
        port: int | str = 0,
        metadata: Any = None,
        tags: str | Iterable[str] = (),
        ttl: float = 3.0,
        max_runs: int = 0,
        client: Client | None = None,
    ) -> None:
        if not hasattr(time, "clock_gettime"):
            raise Refused("a session needs a clock that Python lacks on this system; use Linux or macOS")
        if isinstance(tags, str):
            tags = [tag.strip() for tag in tags.split(",") if tag.strip()]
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
        self._on_change: Callable[[], None] = lambda: None
        self._id: str | None = None
        # One value, so that a status is never read with the time of another.
        self._renewal = (_NOTHING_KNOWN, 0.0)
        with contextlib.suppress(Unavailable):
            self._open_session()
        threading.Thread(target=self._keep_renewing, name=f"quorate {group}", daemon=True).start()
        _open_sessions[id(self)] = self

    @property
    def is_stale(self) -> bool:
        """True while the cluster has not been heard for a ttl, so that this program cannot know who leads."""
        return self._valid_status() is _NOTHING_KNOWN

    def is_leader(self) -> bool:
        """False before it can be true for any other member, whatever happens to the network or to this process."""
        return bool(self._valid_status()["is_leader"])

    def fencing_token(self) -> str | None:
        """Its token while it leads. A process may stand still between asking and acting: only storage can refuse that."""
        status = self._valid_status()
        return status["leader"]["token"] if status["is_leader"] else None

    def get_leader_info(self) -> Leader | None:
        """None if nobody leads, or if the session `is_stale`."""
        it = self._valid_status()["leader"]
        return Leader(it["host"], it["port"], it["identifier"], parse_metadata(it["metadata"]), it["token"]) if it else None

    def wait_until_leader(self, timeout: float | None = None) -> bool:
        """True as soon as it leads; False after `timeout` seconds."""
        if timeout is None:
            self._refuse_forked_child()
        with self._changed:
            self._changed.wait_for(lambda: self._is_closed or self.is_leader(), timeout)
        return self.is_leader()

    def close(self) -> None:
        """Leaves; the next candidate leads at once."""
        if os.getpid() != self._pid:
            return
        _open_sessions.pop(id(self), None)
        with self._changed:
            self._is_closed = True
            session, self._id = self._id, None
            self._changed.notify_all()
        self._on_change()
        # Attempts that are under way get until the session runs out to stop.
        if session and not self._renewal[0]["attempts"]:
            # If no node takes this, the session runs out.
            with contextlib.suppress(Error):
                self._client.call_any("session/close", {"session": session}, min(self._ttl / 2, CALL_TIMEOUT))

    def __enter__(self: _Self) -> _Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _refuse_forked_child(self) -> None:
        if os.getpid() != self._pid:
            raise Refused(f"the session in {self.group} belongs to the parent process; open a new one after the fork")

    def _seconds_left(self) -> float:
        return self._renewal[1] - _read_clock()

    def _report_failure(self, error: Error) -> None:
        log.warning("the session in %s is not renewed: %s", self.group, error)

    def _valid_status(self) -> Json:
        status, valid_until = self._renewal
        # A forked child has a copy of all this, and is not the one that leads.
        is_valid = not self._is_closed and os.getpid() == self._pid and _read_clock() < valid_until
        return status if is_valid else _NOTHING_KNOWN

    def _open_session(self) -> str:
        timeout = min(max(self._ttl, 1.0), CALL_TIMEOUT)
        answer = self._client.call_any(f"sessions/{quote_name(self.group)}", self._membership, timeout)
        session = self._id = str(self._read_field(answer, "session"))
        return session

    def _read_field(self, answer: Json, name: str) -> Any:
        if name not in answer:
            self._client.switch_node()
            raise Unavailable("the answer is not from a Quorate node")
        return answer[name]

    def _keep_renewing(self) -> None:
        index, failures = "", 0
        while not self._is_closed:
            try:
                request = {"session": self._id or self._open_session(), "index": index}
                # From before it is sent: the cluster counts from when it comes.
                valid_until = _read_clock() + self._ttl
                status = self._client.call_node("session/keep", request, self._ttl / 2)
                self._renewal, index, failures = (status, valid_until), self._read_field(status, "index"), 0
            except Error as error:
                if isinstance(error, NotFound):
                    with self._changed:
                        self._renewal, self._id = (_NOTHING_KNOWN, 0.0), None
                if not failures and not self._is_closed:
                    self._report_failure(error)
                # Time is short now, so the next answer is not to wait for news.
                index, failures = "", failures + 1
                self._client.back_off(failures)
            with self._changed:
                self._changed.notify_all()
            self._on_change()
        self.close()
