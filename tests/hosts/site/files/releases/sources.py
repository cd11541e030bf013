"""Writes what differs between the shop's releases: a Dockerfile and one more migration."""

from enum import StrEnum
from pathlib import Path

APP = Path(__file__).resolve().parent / "app"
DOCKERFILE = """FROM shop-django
COPY . /app
ENV RELEASE={number} FAULT={fault} DJANGO_SETTINGS_MODULE=settings
"""
MIGRATION = """from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("shop", "release_{previous}")]
    operations = [migrations.RunSQL("ALTER TABLE {table} ADD COLUMN note_{number} text")]
"""


class Fault(StrEnum):
    NONE = "none"
    CRASH = "crash"
    CHECK = "check"
    ERRORS = "errors"
    MIGRATION = "migration"
    TAG = "tag"


def write_sources(release: int, fault: Fault) -> None:
    """A migration that has failed is correct in the next release."""
    (APP / "Dockerfile").write_text(DOCKERFILE.format(number=release, fault=fault))
    for number in range(1, release + 1):
        table = "no_such_table" if number == release and fault == Fault.MIGRATION else "shop_upload"
        text = MIGRATION.format(previous=number - 1, table=table, number=number)
        (APP / f"shop/migrations/release_{number}.py").write_text(text)
