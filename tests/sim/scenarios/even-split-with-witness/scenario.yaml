# The same two nodes with a third that only votes, and stays with one of them.
about: two nodes lose one another; the side of the witness decides
seed: 154
cluster: {nodes: 3, witnesses: [n3], max_loss: all}
services: [db, vital]
lasts: 12s
steps:
  - {at: 3s, do: split after n1 for 6s}
expect:
  - {at: 2s, leader: n1, runs: {db/0: n1, vital/0: n2}}
  # Its critical service runs on beside n2; n1 stops the other.
  - {at: 5s, leader: n2, nodes: {n1: lost}, runs: {db/0: nowhere, vital/0: n2}, sees: {n1: Writes are refused here}}
  - {at: 7s, runs: {db/0: n2, vital/0: n2}}
  - {at: 11s, leader: n2, nodes: {n1: alive}, runs: {db/0: n2}}
