# The host of a database does not come back in time. Only an operator can say that it may start without its data.
about: an instance waits for the lost node with its data until an operator starts it empty
seed: 7
cluster: {nodes: 3}
services: [db, cache]
lasts: 16s
steps:
  - {at: 3s, do: reboot n2 for 9s}
  - {at: 9s, ask: state db/0 --empty}
expect:
  - {at: 2s, runs: {db/0: n2}}
  - {at: 8s, runs: {db/0: nowhere}, why: {db/0: quorate state db/0}}
  - {at: 11500ms, runs: {db/0: n3}}
  - {at: 15s, nodes: {n2: alive}, runs: {db/0: n3}}
