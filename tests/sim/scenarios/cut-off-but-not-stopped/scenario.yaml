# Nodes that are cut off are told to stop nothing. So db goes on there, and nothing but other evidence than silence may
# start it elsewhere: not even after the switch was turned back, of which a node that is cut off knows nothing.
about: a node that is cut off stops nothing where that is switched off, and db runs nowhere else until it is heard again
seed: 7
cluster: {nodes: 3, max_loss: all}
services: [db, cache]
lasts: 24s
steps:
  - {at: 2s, ask: set split_brain.autonomous_shutdown off}
  - {at: 4s, do: isolate n2 for 8s}
  - {at: 8s, ask: set split_brain.autonomous_shutdown on}
  # By now it holds deadlines again.
  - {at: 16s, do: isolate n2 for 6s}
expect:
  - {at: 3500ms, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 7500ms, nodes: {n2: lost}, runs: {db/0: n2}, why: {db/0: autonomous_shutdown is off}}
  - {at: 11500ms, nodes: {n2: lost}, runs: {db/0: n2}}
  - {at: 15s, nodes: {n2: alive}, runs: {db/0: n2}}
  - {at: 21s, nodes: {n2: lost}, runs: {db/0: n3}}
