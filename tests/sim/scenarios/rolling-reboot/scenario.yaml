# In the world of this seed no two instances of the ledger may share a node. Each stops while its host is drained, and
# returns to its data afterwards. The database moves with its data.
about: three hosts with a replica on each are drained, rebooted and uncordoned in turn
seed: 6
cluster: {nodes: 3}
services: [db, ledger]
lasts: 30s
steps:
  - {at: 2s, ask: scale ledger 3}
  - {at: 4s, ask: drain n1}
  - {at: 7s, do: reboot n1 for 1s}
  - {at: 10s, ask: uncordon n1}
  - {at: 12s, ask: drain n2}
  - {at: 15s, do: reboot n2 for 1s}
  - {at: 18s, ask: uncordon n2}
  - {at: 20s, ask: drain n3}
  - {at: 23s, do: reboot n3 for 1s}
  - {at: 26s, ask: uncordon n3}
expect:
  - {at: 3900ms, runs: {ledger/0: n1, ledger/1: n2, ledger/2: n3}}
  - {at: 6900ms, runs: {ledger/0: nowhere, ledger/1: n2, ledger/2: n3}}
  - {at: 14900ms, runs: {ledger/0: n1, ledger/1: nowhere, ledger/2: n3}}
  - {at: 22900ms, runs: {ledger/0: n1, ledger/1: n2, ledger/2: nowhere}}
  - {at: 29s, runs: {ledger/0: n1, ledger/1: n2, ledger/2: n3}}
