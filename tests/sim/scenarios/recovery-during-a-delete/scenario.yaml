# Both stops are in the kept log, and their acknowledgements are not. Only the inventories can end the claims.
about: a deleted service is forgotten when the report after a recovery ends its last claim
seed: 7
cluster: {nodes: 3}
services: [db, cache]
lasts: 16s
steps:
  - {at: 2s, ask: delete cache}
  - {at: 2s, ask: delete db}
  - {at: 2100ms, do: force-quorum-after-crash from n2 for 1s}
expect:
  - {at: 1900ms, runs: {cache/0: n1, db/0: n2}}
  - {at: 15s, nodes: {n1: alive, n2: alive, n3: alive}, runs: {cache/0: nowhere, db/0: nowhere}}
