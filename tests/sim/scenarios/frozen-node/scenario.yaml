# The node process stands still with a service under it. Its guard does not: it stops the service at the deadline.
about: a node process freezes; its guard stops what it runs, and that starts elsewhere
seed: 7
cluster: {nodes: 3, max_loss: all}
services: [db, cache]
lasts: 12s
steps:
  - {at: 3s, do: freeze-node n2 for 6s}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 4500ms, nodes: {n2: lost}, runs: {db/0: nowhere}, why: {db/0: silence}}
  - {at: 6s, runs: {db/0: n3}}
  - {at: 11s, nodes: {n2: alive}, runs: {db/0: n3}}
