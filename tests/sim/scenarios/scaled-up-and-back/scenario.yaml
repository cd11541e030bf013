# Scaling gives the address to a holder. When the old file returns before any instance has been replaced, the instance
# keeps running with the address, and no holder may be left to wait for it.
about: a service with an address is scaled up and back while its rollout cannot begin
seed: 7
cluster: {nodes: 3}
services: []
lasts: 10s
steps:
  - {at: 1s, ask: "deploy {name: front, exclusive: true, address: 10.0.0.50, spec: {command: [run]}}"}
  - {at: 3s, ask: cordon n1}
  - {at: 3s, ask: cordon n2}
  - {at: 3s, ask: cordon n3}
  - {at: 4s, ask: scale front 3}
  - {at: 6s, ask: "deploy {name: front, exclusive: true, address: 10.0.0.50, spec: {command: [run]}}"}
expect:
  - {at: 9s, runs: {front/0: n1, front.address/0: nowhere}}
