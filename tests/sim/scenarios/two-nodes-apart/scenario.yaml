# Two nodes have one vote between them: the side that holds it goes on, the other stops what is not critical. When the
# vote's holder is lost nothing fails over at all; that is what a witness is for.
about: "two nodes have one vote: its side goes on, and nothing fails over when its holder is lost"
seed: 1
cluster: {nodes: 2, max_loss: all}
services: [db, vital]
lasts: 16s
steps:
  - {at: 3s, do: split after n1 for 4s}
  - {at: 10s, do: reboot n1 for 4s}
expect:
  - {at: 2s, leader: n1, runs: {vital/0: n1, db/0: n2}, sees: {n1: cannot survive a loss}}
  - {at: 6s, leader: n1, runs: {vital/0: n1, db/0: n1}, sees: {n2: Writes are refused here}}
  - {at: 9s, nodes: {n2: alive}, runs: {db/0: n1}}
  - {at: 13s, leader: nobody, runs: {vital/0: nowhere, db/0: nowhere}, sees: {n2: Writes are refused here}}
