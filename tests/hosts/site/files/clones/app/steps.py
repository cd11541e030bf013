"""The shop's commands: steps.py scrub|check|on_empty|query SQL"""

import json
import os
import sys
from pathlib import Path

import django
from django.core.management import call_command
from django.db import connection
from django.test import Client


def query(text: str) -> list[object]:
    with connection.cursor() as sql:
        sql.execute(text)
        return [row[0] for row in sql] if sql.description else []


def scrub() -> None:
    """Equal addresses stay equal, so that a rehearsal still meets the duplicates."""
    query("update orders set email = md5(email) || '@scrubbed.example' where email not like '%@scrubbed.example'")


def check() -> None:
    if query("select 1 from marks where text = 'unfit'") or not query("select 1 from orders"):
        sys.exit("the orders are unfit")
    if not Path("/uploads/journal").exists():
        sys.exit("the files are missing")


def on_empty() -> None:
    """Does what CI would: it runs all migrations where there is no table, and asks for each page."""
    query("drop schema if exists ci cascade; create schema ci")
    connection.close()
    os.environ["PGOPTIONS"] = "-c search_path=ci"
    try:
        call_command("migrate", verbosity=0)
        for page in ("/", "/orders", "/prices"):
            if Client().get(page, headers={"Host": "shop.example"}).status_code != 200:
                sys.exit(f"{page} fails")
    finally:
        query("drop schema ci cascade")


if __name__ == "__main__":
    django.setup()
    print(json.dumps(globals()[sys.argv[1]](*sys.argv[2:])))
