# A node of the larger side is drained while two others are away. What can move moves to who is there; nothing is
# given to a lost node.
about: a node is drained while two of five are away
seed: 29
cluster: {nodes: 5, max_loss: all}
services: [db, vital, cache, ledger]
lasts: 14s
steps:
  - {at: 3s, do: split after n3 for 8s}
  - {at: 5s, ask: drain n2}
expect:
  - {at: 2s, leader: n1, runs: {vital/0: n1, db/0: n2, cache/0: n3, ledger/0: n4, ledger/1: n5}}
  - {at: 4900ms, nodes: {n4: lost, n5: lost}, runs: {db/0: n2}}
  - {at: 8s, leader: n1, runs: {vital/0: n1, db/0: n3, cache/0: n3, ledger/0: n3, ledger/1: n1}}
  - {at: 13s, nodes: {n4: alive, n5: alive}, runs: {db/0: n3}}
