# The leader n2 is cut off with a grant of web/3 that only its own log holds, and the others grant web/3 too. The
# recovery commits the first grant, but nothing ever starts under it.
about: a forced quorum commits decisions that no majority had stored
seed: 7
cluster: {nodes: 3}
services: [web]
lasts: 16s
steps:
  - {at: 2s, ask: scale web 4}
  - {at: 2025ms, do: force-quorum-after-crash from n2 for 1s}
expect:
  - {at: 1900ms, leader: n2}
  - {at: 2900ms, runs: {web/3: nowhere}}
  - {at: 15s, leader: n2, nodes: {n1: alive, n3: alive}, runs: {web/3: n2}}
