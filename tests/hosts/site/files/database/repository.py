"""A project's Git repository: the application of ../releases, the files of app/, and a migration for each release."""

from computer import Computer
from hosts import SHARED

DOCKERFILE = """FROM django:5.2
WORKDIR /app
COPY . .
ENV RELEASE={number} FAULT=none DJANGO_SETTINGS_MODULE=settings
"""
MIGRATION = """from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "release_{previous}")]
    operations = [migrations.{operation}]
"""
FIELD = "models.TextField(null=True)"


class Repository:
    def __init__(self, name: str, computer: Computer) -> None:
        self.computer = computer
        self.number = 0
        self.notes: list[str] = []
        self.files = {".gitignore": "*.env\n*.deb\n", ".env": f"SECRET_KEY={name}-key\n"}
        for folder in (SHARED / "releases/app", SHARED / "database/app"):
            self.files |= {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}
        self.files["compose.yaml"] = self.files["compose.yaml"].replace("shop", name)
        self.model = self.files["shop/models.py"]

    def commit(self) -> None:
        self.files["Dockerfile"] = DOCKERFILE.format(number=self.number)
        self.files["shop/models.py"] = self.model + "".join(f"    {note} = {FIELD}\n" for note in self.notes)
        self.computer.commit(self.files)

    def commit_migration(self, operation: str) -> None:
        text = MIGRATION.format(previous=self.number, operation=operation)
        self.number += 1
        self.files[f"shop/migrations/release_{self.number}.py"] = text
        self.commit()

    def add_column(self) -> str:
        note = f"note_{self.number + 1}"
        self.notes.append(note)
        self.commit_migration(f'AddField("Upload", "{note}", {FIELD})')
        return note

    def drop_column(self, note: str) -> None:
        self.notes.remove(note)
        self.commit_migration(f'RemoveField("Upload", "{note}")')

    def revert_drop(self, note: str) -> None:
        """Empties the last migration, as its author would, so that the next release does not drop the column again."""
        path = f"shop/migrations/release_{self.number}.py"
        self.files[path] = self.files[path].replace(f'migrations.RemoveField("Upload", "{note}")', "")
        self.notes.append(note)
        self.commit()
