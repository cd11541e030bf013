# A host stands still for longer than its lease; its clock counts on. When it wakes the first thing that happens there
# is that its guard sees the lease over.
about: a suspended host wakes past its lease; what it ran is ended before anything else happens there
seed: 7
cluster: {nodes: 3, max_loss: all}
services: [db, cache]
lasts: 12s
steps:
  - {at: 3s, do: suspend n2 for 6s}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  # The process on n2 is there and stands still.
  - {at: 6s, nodes: {n2: lost}, runs: {db/0: [n2, n3]}}
  - {at: 9100ms, runs: {db/0: n3}}
  - {at: 11s, nodes: {n2: alive}, runs: {db/0: n3}}
