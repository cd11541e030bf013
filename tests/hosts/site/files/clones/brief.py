"""The short form: one sealed clone, one release that a rehearsal stops, and one proof."""

import proof
import rehearsal
import seal
from bed import Bed
from listeners import HEARD


def run(bed: Bed) -> None:
    seal.prepare_host()
    HEARD.write_text("")
    made = bed.demand(bed.write_clone(seal.CLONE))
    seal.check_seal(bed, "at first")
    seal.check_mounts(bed)
    seal.check_password(bed, seal.read_login(made.text))
    bed.demand(f"quorate delete {seal.CLONE} --yes")
    with bed.branch():
        bed.commit_sql("alter table orders alter coupon set not null")
        rehearsal.check_stopped(bed, "NOT NULL over nulls", "contains null values")
    bed.demand(f"quorate delete {rehearsal.CLONE} --yes")
    proof.prove(bed, "shop", "a sound backup")
    bed.check_gone(seal.CLONE, rehearsal.CLONE)
