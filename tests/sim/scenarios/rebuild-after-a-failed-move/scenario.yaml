# n2 returns with an empty disk, and a move of the member's data fails. The planner then orders a rebuild in the same
# pass in which it could place the member, and the grant has to wait for the next one.
about: a member that is about to be rebuilt says why it does not run
seed: 1
cluster: {nodes: 3}
services: [store]
lasts: 12s
steps:
  - {at: 2500ms, ask: cordon n2}
  - {at: 3000ms, do: wipe n2 for 70ms}
  - {at: 7500ms, ask: migrate store/1 to n3}
  - {at: 7510ms, ask: uncordon n2}
expect:
  - {at: 11s, why: {store: 3 of 3 instances are healthy}}
