# n1 is cut off and never learns that db/0 was started empty. After the recovery, only the folders on n2 tell of it.
# The earlier data stay long after folders that were put aside are erased, so an operator can still go back to them.
about: data that an empty start left behind are kept when a forced quorum loses that decision
seed: 7
cluster: {nodes: 3}
services: [db, cache]
lasts: 24s
steps:
  - {at: 2s, do: isolate n1 for 6s}
  - {at: 4s, ask: state db/0 --empty}
  - {at: 7s, do: force-quorum from n1 for 1s}
  - {at: 18s, ask: state db/0 --use-copy n2@1.8}
expect:
  - {at: 1900ms, runs: {db/0: n2}}
  - {at: 17s, runs: {db/0: n2}, why: {db/0: may have continued without its data on n2}}
  - {at: 23s, runs: {db/0: n2}}
