"""The short form: one sealed clone, one release that a rehearsal stops, and one proof."""

import proof
import rehearsal
import seal
from bed import Bed
from listeners import HEARD

READER = """services:
  app:
    image: django:5.2
    command: [sleep, "100000"]
    init: true
    restart: always
    volumes: ["./read:/read:ro", "rows:/rows"]
    x-quorate: {on_proof: [ls, /read/kept]}
volumes: {rows: {}}"""


def prove_read_folder(bed: Bed) -> None:
    """The check reads a file that only the backup still has."""
    bed.demand(f"mkdir -p /srv/files/read; cd /srv/files; touch read/kept; echo '{READER}' >compose.yaml")
    bed.demand("quorate deploy /srv/files --wait")
    proof.back_up(bed, "files")
    bed.demand("rm /srv/files/read/kept")
    proof.prove(bed, "files", "a folder that the project only reads")


def run(bed: Bed) -> None:
    seal.prepare_host()
    HEARD.write_text("")
    set_up = "do $$ begin execute format('alter database %I set search_path = app, public', current_database()); end $$"
    bed.find_container("web").query(set_up)
    made = bed.demand(bed.write_clone(seal.CLONE))
    seal.check_seal(bed, "at first")
    path = bed.find_container("web", seal.CLONE).query("show search_path")
    bed.expect(path == ["app, public"], f"the clone's database has the search path {path}")
    seal.check_mounts(bed)
    seal.check_password(bed, seal.read_login(made.text))
    bed.demand(f"quorate delete {seal.CLONE} --yes")
    with bed.branch():
        bed.commit_sql("alter table orders alter coupon set not null")
        rehearsal.check_stopped(bed, "NOT NULL over nulls", "contains null values")
    bed.demand(f"quorate delete {rehearsal.CLONE} --yes")
    proof.back_up(bed, "shop")
    proof.prove(bed, "shop", "a sound backup")
    prove_read_folder(bed)
    bed.check_gone(seal.CLONE, rehearsal.CLONE)
