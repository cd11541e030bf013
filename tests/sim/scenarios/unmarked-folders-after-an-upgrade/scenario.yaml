# Before the upgrade no folder has a mark, and a move back to n1 puts its first folder aside. The first grant afterwards
# marks the folder in place, and is abandoned. The next one must not take the older folder for the unmarked data.
about: after an upgrade, an instance starts on its newest unmarked folder and not on one that a move put aside
seed: 1
cluster: {nodes: 3, older: [n1, n2, n3]}
lasts: 16s
steps:
  - {at: 1s, ask: "deploy {name: store, state: {dir: data}, stop: {grace: 1s}, spec: {command: [run]}}"}
  - {at: 2s, ask: migrate store/0 to n2}
  - {at: 6s, do: upgrade n3 within 100ms}
  - {at: 8s, do: upgrade n2 within 100ms}
  - {at: 10s, do: upgrade n1 within 100ms}
  - {at: 11200ms, ask: migrate store/0 to n1}
  - {at: 12s, ask: finish-upgrade}
  - {at: 12500ms, ask: "deploy {name: store, state: {dir: data, max_loss: 0s}, stop: {grace: 1s}, spec: {command: [run]}}"}
  - {at: 13s, ask: restart store}
  - {at: 13256ms, do: reboot n1 for 300ms}
expect:
  - {at: 15s, runs: {store/0: n1}}
