# Leases are made shorter while a node is cut off that holds one by the old terms. Its silence is waited for by the
# longer of the two.
about: leases are made shorter while a node is away; its silence is judged by the terms that it holds
seed: 4
cluster: {nodes: 3, profile: default, max_loss: all}
services: [db, cache]
lasts: 24s
steps:
  - {at: 6s, do: isolate n2 for 12s}
  - {at: 6500ms, ask: set heartbeat.timeout 3s}
expect:
  - {at: 5s, leader: n1, runs: {db/0: n2, cache/0: n3}}
  # By the new terms it would be over; n2 holds the old ones, and db runs there.
  - {at: 10s, nodes: {n2: lost}, runs: {db/0: n2}, why: {db/0: silence}}
  - {at: 11500ms, runs: {db/0: nowhere}}
  - {at: 13s, runs: {db/0: n1}}
  - {at: 22s, nodes: {n2: alive}, runs: {db/0: n1}}
