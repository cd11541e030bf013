# An engine hangs in every call, so that a polite stop never arrives. The guard kills at the deadline without the engine.
about: an engine hangs while the lease runs out; the guard kills without it
seed: 7
cluster: {nodes: 3, max_loss: all}
services: [db, cache]
lasts: 12s
steps:
  - {at: 2900ms, do: engine-hangs n2 for 6s}
  - {at: 3s, do: isolate n2 for 6s}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  # Its lease is over and the stop hangs in the engine; its grace is not over yet.
  - {at: 4500ms, nodes: {n2: lost}, runs: {db/0: n2}}
  - {at: 4900ms, runs: {db/0: nowhere}}
  - {at: 6s, runs: {db/0: n3}}
  - {at: 11s, nodes: {n2: alive}, runs: {db/0: n3}}
