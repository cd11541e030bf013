"""Steps in which every instance stays healthy, so that only the visitors can tell what a site is worth."""

import contextlib
import time

from hosts import SHARED, Failure, await_true, type_on
from owner import FRONT_RECIPE
from receiver import messages
from steps import await_outage, step
from turn import Turn
from witness import TRUST, fetch

OWN_CERTIFICATE = """openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout own.key -out own.pem \
-subj /CN=notes.example -addext subjectAltName=DNS:notes.example -addext basicConstraints=CA:FALSE \
-not_after $(date -ud '+{seconds} seconds' +%Y%m%d%H%M%SZ); cat own.pem own.key >bought.pem"""


@step()
def failing_pages(turn: Turn) -> None:
    """Seven of ten requests fail for at least a minute."""
    switch = SHARED / "web-sick"
    switch.touch()
    try:
        await_true(
            "a message gives the share",
            lambda: any("% of the requests for web.example" in it.title for it in messages if it.arrived > turn.began),
            120,
        )
        await_true("a minute has passed", lambda: time.time() > turn.began + 60)
    finally:
        switch.unlink()


@step()
def scanner(turn: Turn) -> None:
    """The application fails on a malformed query. The judge expects no message, because no visitor notices."""
    errors = 0

    def scan() -> bool:
        nonlocal errors
        for host in (1, 2, 3):
            try:
                fetch(host, "web", f"{errors}%27--")
            except Failure:
                errors += 1
        return errors > 150

    await_true("the scanner has had 150 errors", scan)


def store_certificate(turn: Turn, seconds: int) -> None:
    type_on(1, OWN_CERTIFICATE.format(seconds=seconds))
    TRUST.load_verify_locations(SHARED / "own.pem")
    turn.owner.quorate("config put bought --secret -f bought.pem")


@step()
def expired_certificate(turn: Turn) -> None:
    """The owner buys a certificate for the notes, and forgets to renew it."""
    store_certificate(turn, 86_400)
    turn.owner.deploy_recipe(f"{FRONT_RECIPE} --certificate bought")
    try:
        store_certificate(turn, 20)
        await_outage(turn, "notes", 60)
    finally:
        store_certificate(turn, 86_400)
        turn.owner.deploy_recipe(FRONT_RECIPE)
    with contextlib.suppress(Failure):
        turn.owner.quorate("config delete bought")
