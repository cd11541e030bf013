# An engine hangs while it starts a service, and the node is cut off meanwhile. The start comes when the lease is
# long over: it finds its cgroup frozen.
about: an engine hangs in a start; the start comes late, after the deadline, and is called off
seed: 7
cluster: {nodes: 3, max_loss: all}
services: [db, cache]
lasts: 14s
steps:
  - {at: 300ms, do: engine-hangs n2 for 5s}
  - {at: 2s, do: isolate n2 for 6s}
expect:
  - {at: 1500ms, leader: n1, runs: {cache/0: n1, db/0: nowhere}, why: {db/0: starting}}
  - {at: 5s, nodes: {n2: lost}, runs: {db/0: n3}}
  # The start that hung has come by now.
  - {at: 6s, runs: {db/0: n3}}
  - {at: 12s, nodes: {n2: alive}, runs: {db/0: n3}}
