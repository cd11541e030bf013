# The host of a database is away for longer than any failover takes. What has no data goes elsewhere; the database waits.
about: a host reboots; the instance whose data are there waits for it and starts there again
seed: 7
cluster: {nodes: 3}
services: [db, cache]
lasts: 14s
steps:
  - {at: 3s, do: reboot n2 for 6s}
expect:
  - {at: 2s, runs: {db/0: n2}}
  - {at: 8s, nodes: {n2: lost}, runs: {db/0: nowhere}, why: {db/0: its newest data are on n2}}
  - {at: 13s, nodes: {n2: alive}, runs: {db/0: n2}}
