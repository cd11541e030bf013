"""Session, Resolver and Worker for asyncio. Open each with `async with`; the arguments are those of the plain classes.

Renewals stay on a thread, so a busy event loop does not cost the leadership.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from concurrent.futures import Future
from typing import Any, AsyncIterator, Awaitable, Callable, Generic, TypeVar, Union

from . import resolver, session, worker
from .client import Client, Refused

__all__ = ["Resolver", "Session", "Worker"]

_T = TypeVar("_T")
_Plain = TypeVar("_Plain", bound=Union[session.Session, resolver.Resolver])
_PlainSession = TypeVar("_PlainSession", bound=session.Session)
_Self = TypeVar("_Self", bound="_Wrapper[Any]")


def _run_on_thread(call: Callable[[], _T]) -> Future[_T]:
    """Does not use the loop's executor, which the program may have filled. The call cannot be cancelled."""
    future: Future[_T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


class _Wrapper(Generic[_Plain]):
    def __init__(self, open_plain: Callable[[], _Plain]) -> None:
        self._open_plain = open_plain
        self._opened: _Plain | None = None
        self._waiters: set[asyncio.Event] = set()

    async def __aenter__(self: _Self) -> _Self:
        loop = asyncio.get_running_loop()
        opening = _run_on_thread(self._open_plain)
        try:
            self._opened = await asyncio.wrap_future(opening)
        except asyncio.CancelledError:
            # Otherwise a session that nobody holds would be renewed, and would lead, for ever.
            _run_on_thread(lambda: opening.result().close())
            raise

        def wake_waiters() -> None:
            with contextlib.suppress(RuntimeError):  # The loop may be closed.
                for waiter in self._waiters.copy():
                    loop.call_soon_threadsafe(waiter.set)

        self._plain._on_change = wake_waiters
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await asyncio.wrap_future(_run_on_thread(self._plain.close))

    @property
    def is_stale(self) -> bool:
        return self._plain.is_stale

    @property
    def _plain(self) -> _Plain:
        if self._opened is None:
            raise Refused(f"this {type(self).__name__} is not open; use it in `async with`")
        return self._opened

    def _seconds_to_expiry(self) -> float:
        return 0.0

    async def _wait_for(self, condition: Callable[[], bool]) -> None:
        """Returns once the condition holds, or this object is closed."""
        changed = asyncio.Event()
        self._waiters.add(changed)
        try:
            while True:
                # An expiry comes without a notification. Read its time first, so that none passes unseen.
                seconds = self._seconds_to_expiry()
                if self._plain._is_closed or condition():
                    return
                timer = asyncio.get_running_loop().call_later(seconds if seconds > 0 else 60, changed.set)
                try:
                    await changed.wait()
                finally:
                    timer.cancel()
                changed.clear()
        finally:
            self._waiters.remove(changed)


class _Member(_Wrapper[_PlainSession]):
    def is_leader(self) -> bool:
        return self._plain.is_leader()

    def fencing_token(self) -> str | None:
        return self._plain.fencing_token()

    def get_leader_info(self) -> session.Leader | None:
        return self._plain.get_leader_info()

    async def wait_until_leader(self, timeout: float | None = None) -> bool:
        """True as soon as it leads; False after `timeout` seconds."""
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._wait_for(self.is_leader), timeout)
        return self.is_leader()

    async def wait_until_deposed(self) -> None:
        """Returns when the current leadership has ended, or at once if the program does not lead."""
        token = self.fencing_token()
        await self._wait_for(lambda: token is None or self.fencing_token() != token)

    def _seconds_to_expiry(self) -> float:
        return self._plain._seconds_left()


class Session(_Member[session.Session]):
    """A membership of a group: see quorate.Session."""

    def __init__(self, group: str, identifier: str | None = None, **options: Any) -> None:
        super().__init__(lambda: session.Session(group, identifier, **options))


class Worker(_Member[worker.Worker]):
    """Takes runs of jobs, each as a task: see quorate.Worker."""

    def __init__(self, group: str, identifier: str | None = None, **options: Any) -> None:
        super().__init__(lambda: worker.Worker(group, identifier, **options))

    async def serve_runs(self, work: Callable[[worker.Attempt], Awaitable[object]]) -> None:
        """Awaits `work(attempt)` until it is closed or cancelled. The task of an attempt that should stop is cancelled."""
        loop = asyncio.get_running_loop()

        def run(attempt: worker.Attempt) -> object:
            return asyncio.run_coroutine_threadsafe(self._make_attempt(attempt, work), loop).result()

        try:
            await asyncio.wrap_future(_run_on_thread(lambda: self._plain.serve_runs(run)))
        finally:
            await self.close()

    async def _make_attempt(self, attempt: worker.Attempt, work: Callable[[worker.Attempt], Awaitable[object]]) -> object:
        if attempt.should_stop():
            return None
        task = asyncio.ensure_future(work(attempt))
        stop = asyncio.ensure_future(self._wait_for(attempt.should_stop))
        stop.add_done_callback(lambda _: task.cancel())
        try:
            return await task
        except asyncio.CancelledError:
            if not attempt.should_stop():
                raise
            return None
        finally:
            stop.cancel()


class Resolver(_Wrapper[resolver.Resolver]):
    """The healthy endpoints of one service: see quorate.Resolver."""

    def __init__(self, service: str, client: Client | None = None) -> None:
        super().__init__(lambda: resolver.Resolver(service, client))

    @property
    def endpoints(self) -> list[resolver.Endpoint]:
        return self._plain.endpoints

    def pick_endpoint(self, near: object = None) -> resolver.Endpoint | None:
        return self._plain.pick_endpoint(near)

    async def watch(self) -> AsyncIterator[list[resolver.Endpoint]]:
        """Yields the endpoints now and after each change, until the resolver is closed."""
        last: list[resolver.Endpoint] = []

        def has_changed() -> bool:
            return self.endpoints != last

        while not self._plain._is_closed:
            last = self.endpoints
            yield last
            await self._wait_for(has_changed)
