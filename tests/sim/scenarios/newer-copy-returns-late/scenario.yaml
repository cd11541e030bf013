# As in recovery-hides-a-revert, but n2 stays out of reach until the instance has started on the reverted data.
about: a standby that returns with a copy that is ahead of the running instance keeps it, and an alert asks
seed: 1
cluster: {nodes: 3}
lasts: 26s
steps:
  - {at: 1s, ask: "deploy {name: store, state: {dir: data, copies: 1, every: 500ms, max_loss: 0s}, stop: {grace: 1s}, spec: {command: [run]}}"}
  - {at: 1160ms, do: force-quorum from n3 for 2500ms}
  - {at: 3500ms, do: revert-data n1 for 2600ms}
  - {at: 3700ms, do: isolate n2 for 11s}
  - {at: 5s, ask: attest n2}
  - {at: 23s, ask: state store/0 --use-copy n2@1.5}
expect:
  - {at: 14s, runs: {store/0: n1}}
  - {at: 22s, runs: {store/0: n1}, why: {store/0: without the newer standby copy on n2}}
  - {at: 25s, runs: {store/0: n2}}
