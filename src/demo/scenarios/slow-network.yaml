# Nothing is cut; everything is late, uneven and lossy. The nodes should complain and not fall apart.
name: slow-network
about: the network is late and lossy, then worse, then good again
nodes: 3
cast: {}
steps:
  - after: 5s
    say: everything is 10 ms late, 2 of 100 pieces are lost
    do: [delay $all --ms 10 --jitter 5 --loss 2]
    see: round trips grow on the links; no node is lost
  - after: 15s
    say: everything is 40 ms late, 5 of 100 pieces are lost
    do: [delay $all --ms 40 --jitter 20 --loss 5]
    see: writes take longer; the leader stays, and no lease expires
  - after: 15s
    say: the network is good again
    do: [heal]
    see: every node is alive
