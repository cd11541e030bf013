"""A worker for the jobs that say `workers: mail`: python3 worker.py [NAME]"""

import sys
import time

from quorate import Worker


def send_digest(attempt):
    _task, audience = attempt.command
    for _ in range(int(attempt.environment.get("LETTERS", "3"))):
        if attempt.should_stop():
            return "stopped half-way"
        time.sleep(0.1)
    return f"the digest for {audience} is sent"


Worker("mail", *sys.argv[1:], max_runs=4).serve_runs(send_digest)
