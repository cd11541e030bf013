# Two of five nodes are cut off together. They stop what they run at their deadlines, but for what is critical;
# the three others go on, and start again what is proven ended.
about: two of five are cut off; three decide, two stop what is not critical
seed: 3
cluster: {nodes: 5, max_loss: all}
services: [db, vital, cache, ledger, web]
lasts: 12s
steps:
  - {at: 3s, do: split after n3 for 6s}
expect:
  - {at: 2s, leader: n1, runs: {vital/0: n1, db/0: n4, cache/0: n5, web/0: n5}}
  - {at: 4500ms, leader: n1, nodes: {n4: lost, n5: lost}, sees: {n4: Writes are refused here, n1: SPLIT-BRAIN}}
  # What is not exclusive moves at once, what is low is killed at once, db waits for its deadline.
  - {at: 4500ms, runs: {web/0: n3, cache/0: n1, db/0: nowhere}, why: {db/0: silence}}
  - {at: 6s, runs: {db/0: n2, cache/0: n1, vital/0: n1}}
  - {at: 11s, nodes: {n4: alive, n5: alive}, runs: {db/0: n2, cache/0: n1, web/0: n3}}
