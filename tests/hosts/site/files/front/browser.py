"""Two browsers know all three addresses of a site, and begin at a host in trouble that does not run the service.

One has a connection from before the trouble. The other is a new visitor at each load of the page.
"""

import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from bed import address_of, await_served, describe_app, find_host, owner, publish, report, resolve_to
from chromium import Chromium, Visit
from hosts import HOSTS, Failure, await_true, do_together, name_of, say, site
from owner import WAIT

URL = "https://page.example/"
MAX_WAIT = 15
# The browsers go on past the limit, because a front may serve at first and fail when its node's lease ends.
WATCH_SECONDS = 22
# Linux gives up a connection to a silent address after about 130 s.
DEAD_HOST_SECONDS = 140


def find_longest_wait(visits: list[Visit]) -> float:
    """Returns the longest time from asking for the page to getting it, for a visitor who reloads after an error."""
    longest = 0.0
    since = None
    for visit in visits:
        since = visit.began if since is None else since
        longest = max(longest, visit.ended - since)
        if not visit.error:
            since = None
    return longest


def watch(trouble: str, cause: Callable[[], object], host: int, kept: Chromium, new: Chromium, is_judged: bool = True) -> None:
    do_together(Chromium.begin_anew, [kept, new])
    before = [browser.visit(URL, 30) for browser in (new, kept, kept)]
    if any(visit.error or visit.address != address_of(host) for visit in before) or not before[-1].reused_connection:
        raise Failure(f"the browsers do not begin at host {host} with a kept connection: {before}")
    new.begin_anew()
    began = time.monotonic()

    def keep_visiting(browser: Chromium) -> None:
        visits = []
        is_last = False
        while not is_last:
            was_caused = causing.done()
            # A visitor pauses between two pages.
            time.sleep(1)
            visits.append(browser.visit(URL, 2 * MAX_WAIT if is_judged else DEAD_HOST_SECONDS))
            has_watched = time.monotonic() > began + WATCH_SECONDS
            is_last = has_watched and (was_caused or not is_judged)
            if browser is new and not is_last:
                browser.begin_anew()
        who = f"{trouble}, {'new visitors' if browser is new else 'an open connection'}"
        wait = find_longest_wait(visits)
        say(f"{who}: the longest wait is {wait:.1f} s; {dict(Counter(visit.error or visit.address for visit in visits))}")
        late_errors = [visit.error for visit in visits if visit.error and visit.ended > began + MAX_WAIT]
        if is_judged and (wait > MAX_WAIT or late_errors):
            report(f"{who}: a wait of {wait:.1f} s; errors after {MAX_WAIT} s: {late_errors}")

    with ThreadPoolExecutor() as pool:
        causing = pool.submit(cause)
        do_together(keep_visiting, [kept, new])
        causing.result()


def recover() -> None:
    owner.end_faults()
    await_true("all nodes are back", owner.check_nodes)
    await_served("page")


def check_browser() -> None:
    publish(describe_app("page"))
    home = find_host("page")
    # The owner types on host 1.
    host = max(set(HOSTS) - {home})
    say(f"the service is on host {home}, the leader on {owner.find_host('leader')}, and the trouble on {host}")
    prefix = resolve_to("page.example", [host, *set(HOSTS) - {host}])
    with closing(Chromium(prefix)) as kept, closing(Chromium(prefix)) as new:
        watch("a drain", lambda: owner.quorate(f"drain {name_of(host)} {WAIT}"), host, kept, new)
        owner.quorate(f"uncordon {name_of(host)}")
        recover()
        watch("a cut", lambda: owner.cut(host), host, kept, new)
        recover()
        watch("a stopped node", lambda: site("stop-node", host), host, kept, new)
        recover()
        watch("a dead host", lambda: owner.power_off(host), host, kept, new, is_judged=False)
