# Node process and guard stand still at once. The second holder has the same deadlines and keeps them alone.
about: node process and guard freeze; the second holder keeps the deadlines
seed: 7
cluster: {nodes: 3, max_loss: all}
services: [db, cache]
lasts: 12s
steps:
  - {at: 3s, do: freeze-both n2 for 6s}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 4500ms, nodes: {n2: lost}, runs: {db/0: nowhere}, why: {db/0: silence}}
  - {at: 6s, runs: {db/0: n3}}
  - {at: 11s, nodes: {n2: alive}, runs: {db/0: n3}}
