"""Takes runs of jobs, each on a thread, and reports how they ended."""

from __future__ import annotations

import copy
import inspect
import threading
import time
import traceback
from typing import Any, Callable

from .client import Error, Json, NotFound
from .session import Session

# The cluster keeps no more of a report.
_MAX_REPORT = 1000


def _shorten(text: str) -> str:
    return text[-_MAX_REPORT:].encode(errors="replace").decode()


class Attempt:
    """One attempt at one shard of a run: the `command` and `environment` of its `job`."""

    def __init__(self, listed: Json, read_status: Callable[[], Json]) -> None:
        self.id: str = listed["id"]
        self.job: str = listed["job"]
        self.command: list[str] = listed["command"]
        self.environment: dict[str, str] = listed["environment"]
        self.was_stopped = False
        self._read_status = read_status

    def should_stop(self) -> bool:
        """Was it cancelled, has it timed out, or may another worker be about to get it? Once true, it does not count as done."""
        self.was_stopped |= all(it["should_stop"] for it in self._read_status()["attempts"] if it["id"] == self.id)
        return self.was_stopped


class Worker(Session):
    """Joins the group that jobs name by `workers:`."""

    def __init__(self, group: str, identifier: str | None = None, *, max_runs: int = 1, **options: Any) -> None:
        super().__init__(group, identifier, max_runs=max_runs, **options)

    def serve_runs(self, work: Callable[[Attempt], object]) -> None:
        """Calls `work(attempt)` until it is closed. What that returns is the run's output; if it raises, the run has failed."""
        self._refuse_forked_child()
        # The last few thousand, and not only those that are listed: a node that is behind may list one again.
        begun: set[str] = set()
        earlier: set[str] = set()
        with self._changed:
            while not self._is_closed:
                for listed in self._valid_status()["attempts"]:
                    if listed["id"] not in begun and listed["id"] not in earlier:
                        threading.Thread(target=self._make_attempt, args=(self._id, listed, work), daemon=True).start()
                    begun.add(listed["id"])
                if len(begun) > 4096:
                    begun, earlier = set(), begun
                self._changed.wait()

    def _make_attempt(self, session: str | None, listed: Json, work: Callable[[Attempt], object]) -> None:
        began, attempt = time.monotonic(), Attempt(listed, self._valid_status)
        try:
            output = None if attempt.should_stop() else work(attempt)
            if inspect.iscoroutine(output):
                output.close()
                raise TypeError("the work is a coroutine, which this worker cannot run; use quorate.aio.Worker")
            report: Json = {"output": "" if output is None else _shorten(str(output))}
        except BaseException as error:  # Even sys.exit() ends only this thread, and the run must not hang.
            report = {"error": _shorten(f"{type(error).__name__}: {error}"), "output": _shorten(traceback.format_exc())}
        took_ms = int((time.monotonic() - began) * 1000)
        report.update(session=session, attempt=attempt.id, stopped=attempt.was_stopped, took_ms=took_ms)
        client = copy.copy(self._client)
        while not (self._is_closed and attempt.was_stopped):
            try:
                client.call_any("session/finish", report)
                return
            except NotFound:
                return
            except Error:
                if self._id != session:
                    return
                time.sleep(0.5)
