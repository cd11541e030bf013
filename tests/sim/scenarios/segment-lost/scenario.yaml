# One of two networks fails. Every node is still reached over the other, so no node is lost and nothing moves.
about: one segment carries nothing; everything goes on over the other
seed: 6
cluster: {nodes: 3}
services: [db, cache]
lasts: 12s
steps:
  - {at: 3s, do: lose-segment 0 for 6s}
expect:
  - {at: 2s, leader: n1, runs: {db/0: n1, cache/0: n2}}
  - {at: 6s, leader: n1, nodes: {n1: alive, n2: alive, n3: alive}, runs: {db/0: n1, cache/0: n2}}
  - {at: 6s, sees: {n1: network mgmt has been down}}
  - {at: 11s, leader: n1, runs: {db/0: n1, cache/0: n2}, sees: {n1: All 3 nodes are alive}}
