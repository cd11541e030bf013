"""Takes uploads, and reports what the code expects beside what the database and the volume have."""

from pathlib import Path

from django.db import connection
from django.db.migrations.loader import MigrationLoader
from django.http import HttpRequest, JsonResponse
from django.urls import path

from shop import RELEASE
from shop.models import Upload

FIELDS = sorted(field.column for field in Upload._meta.fields)
NOTES = [name for name in FIELDS if name.startswith("note_")]


def visit(request: HttpRequest) -> JsonResponse:
    if request.method == "POST":
        # Django writes the file, and then the row.
        file = request.FILES["file"]
        Upload.objects.create(file=file, **dict.fromkeys(NOTES, file.name))
    else:
        Upload.objects.last()
    return JsonResponse({"release": RELEASE})


def has_file(name: str) -> bool:
    file = Path("/uploads", name)
    return file.exists() and file.read_text() == name


def audit(_request: HttpRequest) -> JsonResponse:
    """Reads the table without the model, so that it also answers if the schema does not fit."""
    with connection.cursor() as sql:
        sql.execute("select * from shop_upload")
        columns = [column.name for column in sql.description]
        rows = [dict(zip(columns, row, strict=True)) for row in sql]
    loader = MigrationLoader(connection)
    return JsonResponse(
        {
            "release": RELEASE,
            "login": connection.settings_dict["USER"],
            "notes": {row["file"]: [name for name in columns if name != "file" and row[name] == row["file"]] for row in rows},
            "without_file": [row["file"] for row in rows if not has_file(row["file"])],
            "in_code": [FIELDS, sorted(name for _, name in loader.disk_migrations)],
            "in_database": [sorted(columns), sorted(name for _, name in loader.applied_migrations)],
        }
    )


urlpatterns = [path("", visit), path("audit", audit)]
