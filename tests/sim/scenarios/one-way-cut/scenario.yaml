# A node hears the leader, and the leader does not hear it. Whoever is not heard is lost, whatever it hears.
about: nothing of one node reaches the leader; it hears all and is lost all the same
seed: 7
cluster: {nodes: 3, max_loss: all}
services: [db, cache]
lasts: 12s
steps:
  - {at: 3s, do: one-way n2 to n1 for 6s}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 4500ms, leader: n1, nodes: {n2: lost}, runs: {db/0: nowhere}}
  - {at: 6s, runs: {db/0: n3, cache/0: n1}, sees: {n1: n2}}
  - {at: 11s, nodes: {n2: alive}, runs: {db/0: n3}}
