# The leader loses everybody. It goes on believing that it leads for a while and must not act on it: another is
# elected, and what it ran starts elsewhere once its guarded deadline has surely passed.
about: the leader alone is cut off; another is elected, and its exclusive service moves by silence
seed: 1
cluster: {nodes: 3, max_loss: all}
services: [db]
lasts: 12s
steps:
  - {at: 3s, do: isolate-leader for 6s}
expect:
  - {at: 2s, leader: n1, runs: {db/0: n1}}
  # Elected, but n1 may still run it: nothing is granted yet.
  - {at: 4500ms, leader: n3, nodes: {n1: lost}, runs: {db/0: nowhere}}
  - {at: 4500ms, why: {db/0: silence}, sees: {n1: Writes are refused here}}
  - {at: 6s, runs: {db/0: n2}, nodes: {n1: lost}}
  - {at: 11s, leader: n3, runs: {db/0: n2}, nodes: {n1: alive}}
