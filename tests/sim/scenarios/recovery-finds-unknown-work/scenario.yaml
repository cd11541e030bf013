# edge/2 and a second edge/0 are started in the lost part of the log, and keep running without a lease. The critical
# vital/0 is known to the recovered cluster, and is adopted.
about: instances that run without a lease are stopped if the recovered cluster does not want them
seed: 7
cluster: {nodes: 3}
services: [vital, edge]
lasts: 20s
steps:
  - {at: 2s, do: isolate n1 for 5s}
  - {at: 3s, ask: scale edge 3}
  - {at: 6s, do: force-quorum-after-crash from n1 for 1s}
expect:
  - {at: 5s, runs: {edge/0: [n1, n2], edge/2: n3, vital/0: n3}}
  - {at: 19s, runs: {edge/0: n1, edge/2: nowhere, vital/0: n3}}
