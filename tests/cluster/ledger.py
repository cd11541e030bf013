"""A service whose data show whether they were copied at one moment: ledger.py run | snapshot | check FOLDER.

One process moves money between the accounts of a SQLite database, so their sum never changes. Another writes the number
of its round through mmap to every page of a file, from the first page to the last.
"""

import mmap
import os
import random
import sqlite3
import sys
import time
from pathlib import Path

ACCOUNTS = 6_000
BALANCE = 100
MAPPED_BYTES = 3 << 20
PAGES = range(0, MAPPED_BYTES, 1 << 16)


def create(folder: Path) -> None:
    (folder / "mapped").write_bytes(bytes(MAPPED_BYTES))
    (folder / "archive").write_bytes(os.urandom(16 << 20))
    with sqlite3.connect(folder / "ledger.db") as db:
        db.execute("create table accounts (id integer primary key, balance integer, padding blob)")
        db.executemany("insert into accounts values (?, ?, zeroblob(400))", [(n, BALANCE) for n in range(ACCOUNTS)])
    (folder / "created").touch()


def transfer(folder: Path) -> None:
    db = sqlite3.connect(folder / "ledger.db", timeout=60)
    db.execute("pragma synchronous = off")
    while True:
        with db:
            for change in (-1, 1):
                db.execute("update accounts set balance = balance + ? where id = ?", (change, random.randrange(ACCOUNTS)))
        time.sleep(0.002)


def count(folder: Path) -> None:
    with open(folder / "mapped", "r+b") as file:
        words = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")
    while True:
        number = words[0] + 1
        for offset in PAGES:
            words[offset // 8] = number
        time.sleep(0.001)


def run(folder: Path) -> None:
    if not (folder / "created").exists():
        create(folder)
    with open(folder / "visits", "a") as visits:
        print(os.environ["QUORATE_NODE"], file=visits)
    (transfer if os.fork() else count)(folder)


def snapshot(folder: Path, target: Path) -> None:
    for name in ("created", "visits"):
        (target / name).write_bytes((folder / name).read_bytes())
    (target / "mapped").write_bytes(bytes(MAPPED_BYTES))
    sqlite3.connect(folder / "ledger.db", timeout=60).backup(sqlite3.connect(target / "ledger.db"))


def check(folder: Path) -> None:
    db = sqlite3.connect(folder / "ledger.db")
    assert db.execute("pragma integrity_check").fetchall() == [("ok",)], "torn: the database is damaged"
    assert db.execute("select sum(balance) from accounts").fetchone() == (ACCOUNTS * BALANCE,), "torn: the sum is wrong"
    words = memoryview((folder / "mapped").read_bytes()).cast("Q")
    numbers = [words[offset // 8] for offset in PAGES]
    assert numbers == sorted(numbers, reverse=True) and numbers[0] - numbers[-1] <= 1, f"torn: {numbers}"


if sys.argv[1] == "check":
    check(Path(sys.argv[2]))
elif sys.argv[1] == "snapshot":
    snapshot(Path(os.environ["QUORATE_STATE_DIR"]), Path(os.environ["QUORATE_SNAPSHOT_DIR"]))
else:
    run(Path(os.environ["QUORATE_STATE_DIR"]))
