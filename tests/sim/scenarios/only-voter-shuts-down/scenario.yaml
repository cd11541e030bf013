# Of two nodes only one votes. The vote moves with the work, so the other host keeps its lease.
about: two hosts reboot in turn, and each hands over its work and the only vote
seed: 6
cluster: {nodes: 2}
services: [db]
lasts: 28s
steps:
  - {at: 4s, do: shut-down n1 for 8s}
  - {at: 17s, do: shut-down n2 for 8s}
expect:
  - {at: 11s, why: {n1: n1 has shut down}, nodes: {n2: alive}, runs: {db/0: n2}}
  - {at: 24s, why: {n2: n2 has shut down}, nodes: {n1: alive}, runs: {db/0: n1}}
