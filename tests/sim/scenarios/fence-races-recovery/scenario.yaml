# The cut ends just as the lost node is about to be fenced. A node that answers again before the deed calls it off.
about: a node answers again while its fencing is on the way
seed: 32
cluster: {nodes: 3, fencing: works, max_loss: all}
services: [db, cache]
lasts: 12s
steps:
  - {at: 3s, do: isolate n2 for 920ms}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 3900ms, nodes: {n2: lost}}
  - {at: 6s, nodes: {n2: alive}, runs: {db/0: n2, cache/0: n1}}
