# The quota would refuse `scale worker 1`. The advice follows the quota and the other services, although worker itself
# does not change.
about: why advises scaling a service up only while the quota of its group has room
seed: 7
cluster: {nodes: 3}
services: []
lasts: 12s
steps:
  - {at: 1s, ask: "deploy {name: web, group: shop, replicas: 2, spec: {command: [run]}}"}
  - {at: 1s, ask: "deploy {name: worker, group: shop, spec: {command: [run]}}"}
  - {at: 3s, ask: scale worker 0}
  - {at: 5s, ask: limit shop to 2 instances}
  - {at: 8s, ask: scale web 1}
expect:
  - {at: 7s, why: {worker: "you first scale another service down, or an admin raises the quota"}}
  - {at: 10s, why: {worker: "you scale it up: quorate scale worker 1"}}
