# While a clone is in doubt, the cluster refuses every new boot of n2, also one that rejoins. A node that a recovery has left
# behind is never heard alone, so that doubt cannot end by itself.
about: a node that was cloned and then left behind is attested first, and rejoins afterwards
seed: 7
cluster: {nodes: 3}
services: [vital, db, cache]
lasts: 20s
steps:
  - {at: 3s, do: clone n2 for 3s}
  - {at: 5s, do: force-quorum from n3 for 2s}
  - {at: 13800ms, do: reboot n2 for 3s}
  - {at: 14s, ask: attest n2}
expect:
  - {at: 13500ms, nodes: {n1: alive, n2: lost}, why: {n2: "make sure that n2 and its clone are off, run `quorate attest n2"}}
  - {at: 19s, nodes: {n2: alive}}
