"""Production's visitors during a part."""

import threading
import time
from dataclasses import dataclass

from hosts import Failure, await_true, note
from releases.visitors import Browser

# A migration may lock a page's table for half a minute.
PATIENCE = 60
PAUSE = 0.1
# A path, and whether a file is uploaded to it.
PAGES = (("/", True), ("/", False), ("/orders", False), ("/prices", False))


@dataclass(frozen=True)
class Visit:
    path: str
    sent: float
    ended: float
    failure: str | None


class Customers:
    """During a `with` block, each page has a visitor who asks for it again and again, and never repeats a failed request."""

    def __init__(self) -> None:
        self.visits: list[Visit] = []
        self.is_over = threading.Event()
        self.threads = [threading.Thread(target=self.keep_visiting, args=page, daemon=True) for page in PAGES]

    def __enter__(self) -> "Customers":
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_over.set()
        for thread in self.threads:
            thread.join()

    def keep_visiting(self, path: str, uploads: bool) -> None:
        browser = Browser(1, patience=PATIENCE)
        while not self.is_over.wait(PAUSE):
            sent, failure = time.time(), None
            try:
                browser.ask(path, f"{sent:.6f}" if uploads else None)
            except Failure as error:
                failure = f"{time.strftime('%T')} {error}"
                note(f"customer: {error}")
            self.visits.append(Visit(path, sent, time.time(), failure))

    def list_since(self, began: float) -> list[Visit]:
        return [visit for visit in self.visits if visit.ended >= began]

    def await_visits(self, count: int) -> list[Visit]:
        now = time.time()
        await_true(f"the shop has had {count} requests", lambda: len(self.list_since(now)) >= count, pause=0.2)
        return self.list_since(now)
