# Two of three are gone. The survivor goes on by its operator's word; those that come back are members of before.
about: a lost majority is gone on without; old members are refused until they join anew
seed: 7
cluster: {nodes: 3}
services: [db, cache]
lasts: 20s
steps:
  - {at: 3s, do: force-quorum from n1 for 1s}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 19s, leader: n1, nodes: {n1: alive, n2: alive, n3: alive}, runs: {db/0: n2, cache/0: n1}}
