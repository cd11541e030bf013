# The instance fails over while n1 is off, so nobody sees the revert until n1 returns. Its folder then has fewer writes
# than the copy that the instance started on, and must not be offered as if it had more.
about: data that went back to a snapshot during a failover are offered as reverted
seed: 1
cluster: {nodes: 3}
lasts: 18s
steps:
  - {at: 1s, ask: "deploy {name: store, state: {dir: data, copies: 1, every: 500ms, max_loss: 30s}, stop: {grace: 1s}, spec: {command: [run]}}"}
  - {at: 4s, do: revert-data n1 for 9s}
expect:
  - {at: 17s, runs: {store/0: n2}, why: {store/0: the reverted data left behind on n1}}
