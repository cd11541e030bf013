# A stopped service has no instance to move, but its data are needed at its next start.
about: a drain moves the data of a stopped service, which then starts while the drained host is off
seed: 7
cluster: {nodes: 3}
services: [db, cache]
lasts: 14s
steps:
  - {at: 3s, ask: stop db}
  - {at: 5s, ask: drain n2}
  - {at: 7s, do: reboot n2 for 6s}
  - {at: 9s, ask: restart db}
expect:
  - {at: 2s, runs: {db/0: n2}}
  - {at: 6500ms, runs: {db/0: nowhere}}
  - {at: 12s, nodes: {n2: lost}, runs: {db/0: n3}}
