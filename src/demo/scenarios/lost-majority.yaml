# The drill for the worst day: two of three nodes are gone, and the last one has to go on alone.
name: lost-majority
about: two of three nodes are gone; the survivor is recovered, and the others join it anew
nodes: 3
fencing: {delay: 10m}
cast: {survivor: leader}
steps:
  - after: 5s
    say: the processes of $others are killed
    do: [kill $others]
    see: NO QUORUM; services stop by their priority, critical ones run on; `w` or `quorate why cluster` names the way out
  - after: 20s
    say: $survivor is stopped, recovered by `quorate raft recover --survivors $survivor`, and started again
    do: [recover $survivor]
    see: one voter has the quorum; what is not exclusive starts again; exclusive services wait until $others are heard or proven dead
  - after: 20s
    say: $others join anew, without their old log
    do: [rejoin $others]
    see: they say what they run, all services are back, and three nodes vote
