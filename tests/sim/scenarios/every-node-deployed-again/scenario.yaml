# The first node leaves the service, so new ordinals in the order of the nodes would differ from the old ones. Each
# instance would then wait for the data of another node, or ask for a cordoned node to move them to.
about: a service on every node is deleted and deployed again, and each node finds its own data
seed: 7
cluster: {nodes: 3}
services: []
lasts: 14s
steps:
  - {at: 1s, ask: "deploy {name: agent, replicas: every_node, state: {dir: data}, spec: {command: [run]}}"}
  - {at: 4s, ask: delete agent}
  - {at: 6s, ask: cordon n3}
  - {at: 7s, ask: "deploy {name: agent, replicas: every_node, state: {dir: data}, placement: {constraints: ['node != n1']}, spec: {command: [run]}}"}
  - {at: 11s, ask: uncordon n3}
expect:
  - {at: 3s, runs: {agent/0: n1, agent/1: n2, agent/2: n3}}
  - {at: 10s, runs: {agent/0: nowhere, agent/1: n2, agent/2: nowhere}}
  - {at: 13s, runs: {agent/1: n2, agent/2: n3}}
