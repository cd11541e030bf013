"""The tutorial's application, with named visits. A query is stored, and a request without one lists all that are stored.

An answer has the release, an id of this run of the program, the list if it was asked for, and the word `end`.
"""

import contextlib
import http.server
import os
import random
import uuid
from pathlib import Path

import psycopg2

RUN = str(uuid.uuid4())


class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        key = self.path.partition("?")[2]
        if "%27" in key or (Path("/run/host/shared/web-sick").exists() and random.random() < 0.7):
            self.send_error(500)
            return
        words = [os.environ["RELEASE"], RUN]
        password = Path("db-password").read_text().strip()
        db = psycopg2.connect(host="db.quorate.internal", user="postgres", password=password, connect_timeout=3)
        with contextlib.closing(db), db, db.cursor() as sql:
            sql.execute("create table if not exists visits (key text)")
            if key:
                sql.execute("insert into visits (key) values (%s)", [key])
            else:
                sql.execute("select key from visits")
                words += [row[0] for row in sql]
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(" ".join([*words, "end"]).encode())


http.server.ThreadingHTTPServer((os.environ["HOST"], 8080), Page).serve_forever()
