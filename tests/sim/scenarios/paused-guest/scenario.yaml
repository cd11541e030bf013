# The risk that stays: a paused guest whose clock stood still with it believes its lease to be young when it goes on.
# For the rest of that lease, and the grace, its service runs beside the new one. Only fencing from outside, or storage that
# checks tokens, closes this; `evidence.silence: off` refuses to trust silence there.
about: "a paused guest goes on with a clock that stood still: the one double run that is counted and not prevented"
seed: 7
cluster: {nodes: 3, max_loss: all}
services: [db, cache]
lasts: 12s
steps:
  - {at: 3s, do: pause n2 for 6s}
  # Nobody tells it anything either.
  - {at: 3s, do: isolate n2 for 8s}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 6s, nodes: {n2: lost}, runs: {db/0: [n2, n3]}}
  # It goes on, and by its own clock its lease is young.
  - {at: 9500ms, runs: {db/0: [n2, n3]}}
  - {at: 11500ms, nodes: {n2: alive}, runs: {db/0: n3}}
