"""Writes each note to a database container and to SQLite, without pause: notes.py write|count"""

import json
import os
import sqlite3
import sys
import time
from pathlib import Path

import psycopg2

server = psycopg2.connect(host="db", user="postgres")
server.autocommit = True
databases = {"postgres": server.cursor(), "sqlite": sqlite3.connect("/files/notes.db", isolation_level=None, timeout=30).cursor()}
if sys.argv[1] == "write":
    databases["sqlite"].execute("pragma journal_mode = wal").fetchall()
    for sql in databases.values():
        sql.execute("create table if not exists notes (author text)")
    while True:
        for sql in databases.values():
            sql.execute(f"insert into notes values ('{os.environ.get('QUORATE_CLONE', 'original')}')")
        Path("/tmp/ready").touch()
        time.sleep(0.2)
counts = {}
for name, sql in databases.items():
    sql.execute("select author, count(*) from notes group by author")
    counts[name] = dict(sql.fetchall())
if databases["sqlite"].execute("pragma integrity_check").fetchall() != [("ok",)]:
    sys.exit("SQLite's file is damaged")
print(json.dumps(counts))
