# In the lost part of the log, vital/0 has moved from n1 to n3, which stays out of reach. The container n1 is attested
# dead before it could tell what it runs, and is back in the same boot before the attestation has ended its claim.
about: a node that was attested dead after a recovery does not start its old claims when it returns
seed: 7
cluster: {nodes: 5, containers: [n1, n2]}
services: [vital]
lasts: 24s
steps:
  - {at: 2s, do: split after n2 for 7s}
  - {at: 2500ms, do: reboot n1 for 3s}
  - {at: 4s, ask: attest n1}
  - {at: 8s, do: force-quorum-after-crash from n1 for 1s}
  - {at: 9s, do: isolate n3 for 10s}
  - {at: 9100ms, do: freeze-guard n1 for 6s}
  - {at: 15s, do: reboot n1 for 50ms}
  - {at: 15s, ask: attest n1}
expect:
  - {at: 1900ms, runs: {vital/0: n1}}
  - {at: 7s, runs: {vital/0: n3}}
  - {at: 18s, nodes: {n1: alive, n3: lost}, runs: {vital/0: n3}}
  - {at: 23s, nodes: {n3: alive}, runs: {vital/0: n3}}
