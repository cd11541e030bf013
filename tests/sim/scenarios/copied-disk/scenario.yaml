# A host comes back with a copy of another one's disk: two nodes with one identity would both vote. It is refused.
about: a copy of a disk is refused; the host joins anew with an empty one
seed: 7
cluster: {nodes: 3, max_loss: all}
services: [db, cache]
lasts: 12s
steps:
  - {at: 3s, do: copy-disk n1 to n2 for 1s}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  # Two with the identity of n1 would be two votes for one; there is one.
  - {at: 4300ms, leader: n1, nodes: {n1: alive, n2: lost}, runs: {db/0: nowhere}}
  - {at: 8s, leader: n1, nodes: {n1: alive, n2: alive}, runs: {db/0: n3, cache/0: n1}}
