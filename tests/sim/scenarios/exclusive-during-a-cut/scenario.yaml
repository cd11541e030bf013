# The instance was replaced while it needed no evidence, and a critical one never stops by itself.
about: a service becomes exclusive while its old instance runs on a node that is cut off
seed: 6
cluster: {nodes: 3}
services: [web]
lasts: 16s
steps:
  - {at: 2s, ask: "deploy {name: mail, priority: critical, exclusive: false, placement: {affinity: [node == n3]}, spec: {command: [run]}}"}
  - {at: 4s, do: isolate n3 for 8s}
  - {at: 9s, ask: "deploy {name: mail, priority: critical, exclusive: true, placement: {affinity: [node == n3]}, spec: {command: [run]}}"}
expect:
  - {at: 11s, why: {mail: mail/0 may be running twice}}
  - {at: 15s, why: {mail: 1 of 1}}
