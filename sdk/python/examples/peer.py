"""One of several programs that elect a leader without a cluster: python3 peer.py CONFIG.json

{"identifier": "a", "listen_port": 9001, "peers": [{"identifier": "b", "host": "localhost", "port": 9002}, ...]}
"""

import json
import sys
import time

from qcluster import QCluster

with open(sys.argv[1], "rb") as file:
    cluster = QCluster(**json.load(file))
last = None
while True:
    leader = cluster.get_leader_info()
    role = "leads" if cluster.is_leader() else f"follows {leader.identifier}" if leader else "knows no leader"
    if role != last:
        print(role, flush=True)
    last = role
    time.sleep(0.05)
