# n3 is cut off before the first copy is counted, and the cluster is recovered on it. The disk of n1 went back meanwhile,
# so only the number of the copy on n2 shows that later data existed. If the instance were granted, the failing engine
# would leave n2 the time to erase that copy.
about: data that went back to a snapshot wait for a choice, although a recovery has lost the count of their copies
seed: 1
cluster: {nodes: 3}
lasts: 22s
steps:
  - {at: 1s, ask: "deploy {name: store, state: {dir: data, copies: 1, every: 500ms, max_loss: 0s}, stop: {grace: 1s}, spec: {command: [run]}}"}
  - {at: 1160ms, do: force-quorum from n3 for 2500ms}
  - {at: 3500ms, do: revert-data n1 for 2600ms}
  - {at: 6200ms, do: engine-fails n1 for 8s}
  - {at: 17s, ask: state store/0 --use-copy n2@1.6}
expect:
  - {at: 16s, runs: {store/0: nowhere}, why: {store/0: the standby copy on n2 is newer}}
  - {at: 21s, runs: {store/0: n2}}
