"""One host with two Django projects on one PostgreSQL: `shop`, as the README sets it up, and its neighbour `blog`."""

import re
import shlex
import time
from collections.abc import Iterable
from dataclasses import dataclass

import scenes
from computer import Computer
from guides import take_step
from hosts import SHARED, Failure, await_true, say, type_on
from owner import WAIT
from reader import Reader, authorize
from repository import Repository
from uploads import Audit, Uploader

MOST_COMMANDS = 8
# The README's block of commands for an empty server.
FIRST_COMMANDS = re.compile(r"^    ssh n1 'cat >quorate\.deb'.*?\n\n", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True)
class Moment:
    """What the shop had just before a backup, and when that backup had ended."""

    audit: Audit
    ended: float


class Project:
    def __init__(self, name: str, repository: Repository, pause: float) -> None:
        self.name = name
        self.repository = repository
        await_true(f"{name} has its certificate", lambda: repository.computer.run(f"curl -fsS https://{name}.example/"))
        self.uploader = Uploader(name, pause)

    def release(self) -> str:
        return self.repository.computer.run(f"git archive HEAD | ssh n1 sudo quorate deploy - {WAIT} 2>&1")

    def run_sql(self, text: str) -> str:
        return type_on(1, f"quorate exec {self.name} -- psql -At -v ON_ERROR_STOP=1 <<<{shlex.quote(text)}")

    def add_ballast(self, megabytes: int) -> None:
        """Lets a dump and a load last long enough for something to happen meanwhile."""
        rows = f"select gen_random_uuid() a, gen_random_uuid() b from generate_series(1, {megabytes * 16_000})"
        self.run_sql(f"create table if not exists ballast as {rows}")


class Bed:
    def __init__(self, reader: Reader) -> None:
        self.reader = reader
        self.owner = reader.owner
        self.finds: list[str] = []
        self.shop = Project("shop", self.follow_readme(), pause=0)
        self.owner.quorate("settings set exec.allow=admin")
        self.blog = Project("blog", self.deploy_blog(), pause=0.1)

    def report(self, finds: Iterable[str]) -> None:
        for find in finds:
            self.finds.append(find)
            say(f"  WRONG {find}")

    def follow_readme(self) -> Repository:
        reader = self.reader
        repository = Repository("shop", reader.laptop)
        repository.files["backup.env"] = "RESTIC_PASSWORD=site\n"
        repository.commit()
        reader.rent(1)
        reader.publish_names()
        block = FIRST_COMMANDS.search((reader.folder.parent.parent / "README.md").read_text())
        lines = [line.strip() for line in block[0].strip().splitlines()] if block else []
        if not 0 < len(lines) <= MOST_COMMANDS or any(re.search(r"&|;|\|\||\$\(|`", line) for line in lines):
            raise Failure(f"the README does not have at most {MOST_COMMANDS} single commands or pipelines: {lines}")
        began = time.time()
        for line in lines:
            reader.type_line(line)
        scenes.await_backups(reader)
        if "project_database" not in [row["kind"] for row in self.owner.ask("backups")["data"]]:
            self.report(["`quorate backups` does not list the shop's database"])
        say(f"  {len(lines)} commands and {time.time() - began:.0f} s to a healthy site\n{self.owner.quorate('backups')}")
        return repository

    def deploy_blog(self) -> Repository:
        """Its releases take no backup, so that both kinds are seen."""
        computer = Computer("blogger", SHARED.parent / "blog")
        computer.repository.mkdir()
        authorize(1, computer.public_key)
        repository = Repository("blog", computer)
        repository.files["compose.yaml"] = repository.files["compose.yaml"].replace(" before_release: backup,", "")
        repository.commit()
        computer.run("ssh n1 sudo quorate config put blog.env --secret -f - <.env")
        computer.run(f"git archive HEAD | ssh n1 sudo quorate deploy - {WAIT}")
        return repository

    def grow(self) -> None:
        if len(self.reader.hosts) == 1:
            for step in self.reader.open_page("grow").list_steps():
                take_step(self.reader, step)

    def check_moment(self, moment: Moment, release: int, restored: tuple[float, float]) -> None:
        """Checks the shop after a way back, which began and ended at the times in `restored`."""
        uploader = self.shop.uploader
        uploader.await_uploads()
        later = uploader.list_acknowledged(restored[1], time.time())
        found = uploader.audit()
        self.report(found.list_faults())
        if found.release != release:
            self.report([f"the shop runs the code {found.release}, and not {release}"])
        if changed := [name for name, notes in moment.audit.notes.items() if found.notes.get(name) != notes]:
            self.report([f"{len(changed)} rows of the backup are missing or have changed, the first of them {min(changed)}"])
        if kept := uploader.list_acknowledged(moment.ended, restored[0]) & found.notes.keys():
            self.report([f"{len(kept)} rows are newer than the backup, the first of them {min(kept)}"])
        if lost := later - found.notes.keys():
            self.report([f"{len(lost)} uploads since the restore are lost, the first of them {min(lost)}"])
        failed = sum(bool(upload.failure) for upload in uploader.list_since(restored[0]))
        say(f"  {restored[1] - restored[0]:.0f} s; {len(found.notes)} rows; the shop failed {failed} requests")

    def check_undisturbed(self, project: Project, since: float, may_fail: bool = False) -> None:
        project.uploader.await_uploads(5)
        uploads = project.uploader.list_since(since)
        found = project.uploader.audit()
        failures = [upload.failure for upload in uploads if upload.failure]
        slowest = max(upload.ended - upload.sent for upload in uploads)
        say(f"  {project.name}: {len(uploads)} uploads, {len(failures)} failed, and the slowest took {slowest:.1f} s")
        self.report(f"{project.name}: {fault}" for fault in found.list_faults())
        if failures and not may_fail:
            self.report([f"{project.name} failed {len(failures)} requests: {failures[:3]}"])
        if lost := {upload.name for upload in uploads if not upload.failure} - found.notes.keys():
            self.report([f"{project.name} lost {len(lost)} uploads, the first of them {min(lost)}"])
