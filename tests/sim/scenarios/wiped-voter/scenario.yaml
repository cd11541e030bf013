# A voter comes back with an empty disk. It is not the voter that it was: what that one had agreed to is forgotten there.
about: a voter loses its disk and joins as a new one; the old is removed
seed: 32
cluster: {nodes: 3}
services: [db, cache]
lasts: 12s
steps:
  - {at: 3s, do: wipe n2 for 1s}
  # Its data are gone with the disk, so it waits until an operator gives them up.
  - {at: 8500ms, ask: state db/0 --empty}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 3950ms, nodes: {n2: lost}, runs: {db/0: nowhere}}
  - {at: 8s, leader: n1, nodes: {n2: alive}, runs: {db/0: nowhere, cache/0: n1}, why: {db/0: cannot provide its data}}
  - {at: 11s, runs: {db/0: n2}}
