# The device does not answer, and silence is not trusted here. Nothing proves that the service ended, so it waits and
# says for what, until the node is back.
about: "the fence device is down and silence proves nothing: the service waits for its node"
seed: 7
cluster: {nodes: 3, fencing: fails, silence: false, max_loss: all}
services: [db, cache]
lasts: 14s
steps:
  - {at: 3s, do: isolate n2 for 8s}
expect:
  - {at: 2s, leader: n1, runs: {cache/0: n1, db/0: n2}}
  - {at: 8s, leader: n1, nodes: {n2: lost}, runs: {db/0: nowhere}}
  - {at: 8s, why: {db/0: the device does not answer}}
  - {at: 8s, why: {db/0: attested}}
  - {at: 13s, nodes: {n2: alive}, runs: {db/0: n2}}
