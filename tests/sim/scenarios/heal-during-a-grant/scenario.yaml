# The cut ends just as the service it held back is given to another node. The node that comes back is let in with what
# it holds compared first; what was granted stays granted.
about: the cut ends while the grant elsewhere is on its way
seed: 7
cluster: {nodes: 3, max_loss: all}
services: [db, cache]
lasts: 12s
steps:
  - {at: 3s, do: isolate n2 for 2060ms}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 5070ms, nodes: {n2: lost}, runs: {db/0: nowhere}}
  - {at: 6s, nodes: {n2: alive}, runs: {db/0: n3}}
  - {at: 11s, nodes: {n2: alive}, runs: {db/0: n3}}
