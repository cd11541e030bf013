"""Campaigns, and writes a line for each moment in which it leads: python3 candidate.py GROUP NAME TTL_MS

A line has the boot clock before and after the question, so the lines of several candidates on one host show that never two led.
"""

import os
import sys
import time

from quorate import Session

group, name, ttl_ms = sys.argv[1:]
with Session(group, name, campaign=True, ttl=int(ttl_ms) / 1000) as session:
    while True:
        session.wait_until_leader()
        before = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        if token := session.fencing_token():
            os.write(1, f"{name} {token} {before} {time.clock_gettime_ns(time.CLOCK_BOOTTIME)}\n".encode())
        time.sleep(0.01)
