# Leadership is handed over while a node is cut off. The new leader counts the silence of that node from its own
# election, so the wait is longer, never shorter.
about: leadership changes hands while a node is away; its silence is counted anew
seed: 7
cluster: {nodes: 3, max_loss: all}
services: [db, cache]
lasts: 12s
steps:
  - {at: 3s, do: isolate n2 for 7s}
  - {at: 4500ms, do: transfer to n3}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 4400ms, leader: n1, nodes: {n2: lost}}
  # n1 would have granted it by now.
  - {at: 5500ms, leader: n3, nodes: {n2: lost}, runs: {db/0: nowhere}, why: {db/0: silence}}
  - {at: 8s, leader: n3, runs: {db/0: n3, cache/0: n1}}
  - {at: 11500ms, nodes: {n2: alive}, runs: {db/0: n3}}
