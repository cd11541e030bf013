# n3 joins anew and is told to leave while its guard cannot say what runs there. Without the log it could never report,
# and exclusive services would wait for ever.
about: a node that leaves after a forced quorum stays a member until it has told what it runs
seed: 7
cluster: {nodes: 3}
services: [db, cache]
lasts: 16s
steps:
  - {at: 3s, do: force-quorum from n1 for 1s}
  - {at: 6s, do: freeze-guard n3 for 5s}
  - {at: 7500ms, ask: leave n3}
expect:
  - {at: 10s, runs: {db/0: nowhere}, why: {db/0: what runs on n3}}
  - {at: 15s, runs: {db/0: n2, cache/0: n1}}
