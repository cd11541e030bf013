# n3 last hears that the machine has left n1. The grant and the start on n2 are in the lost part of the log.
about: a machine runs again when a forced quorum loses the end of its migration
seed: 7
cluster: {nodes: 3}
services: [vm]
lasts: 16s
steps:
  - {at: 2s, ask: migrate vm/0 to n2}
  - {at: 2300ms, do: force-quorum-after-crash from n3 for 2s}
expect:
  - {at: 1900ms, runs: {vm/0: n1}}
  - {at: 4s, runs: {vm/0: n2}}
  - {at: 15s, runs: {vm/0: n2}}
