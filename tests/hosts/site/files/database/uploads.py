"""Uploads to one project from outside, and reads back what its database and its volume have."""

import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass

from hosts import Failure, await_true, note
from releases.visitors import Browser

# The front holds a request while the application restarts.
PATIENCE = 60


@dataclass(frozen=True)
class Upload:
    name: str
    sent: float
    ended: float
    failure: str | None


@dataclass(frozen=True)
class Audit:
    release: int
    login: str
    # For the file of each row, the columns in which the application has repeated its name.
    notes: dict[str, list[str]]
    without_file: list[str]
    # The columns and the migrations.
    in_code: list[list[str]]
    in_database: list[list[str]]

    def list_faults(self) -> Iterator[str]:
        if self.without_file:
            yield f"{len(self.without_file)} rows lack their file, the first of them {min(self.without_file)}"
        if self.in_code != self.in_database:
            yield f"the code of release {self.release} expects {self.in_code}, and the database has {self.in_database}"


class Uploader:
    """Sends one upload after the other through the front of host 1, and never repeats one."""

    def __init__(self, project: str, pause: float) -> None:
        self.site = f"{project}.example"
        self.pause = pause
        self.uploads: list[Upload] = []
        threading.Thread(target=self.keep_uploading, daemon=True).start()

    def keep_uploading(self) -> None:
        browser = Browser(1, self.site, PATIENCE)
        while True:
            sent, failure = time.time(), None
            name = f"{sent:.6f}"
            try:
                browser.ask("/", name)
            except Failure as error:
                failure = f"{time.strftime('%T')} {error}"
                note(f"visitor of {self.site}: {error}")
            self.uploads.append(Upload(name, sent, time.time(), failure))
            time.sleep(0.2 if failure else self.pause)

    def list_since(self, began: float) -> list[Upload]:
        return [upload for upload in self.uploads if upload.ended >= began]

    def list_acknowledged(self, began: float, ended: float) -> set[str]:
        return {it.name for it in self.uploads if not it.failure and began <= it.sent and it.ended <= ended}

    def await_uploads(self, count: int = 20) -> None:
        now = time.time()
        await_true(f"{self.site} takes uploads", lambda: len(self.list_acknowledged(now, time.time())) >= count)

    def audit(self) -> Audit:
        return Audit(**await_true(f"{self.site} answers", lambda: Browser(1, self.site, PATIENCE).ask("/audit")))
