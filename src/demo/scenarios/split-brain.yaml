# A switch between three nodes and two dies. The three have a quorum and go on. The two refuse writes and stop
# what they may not keep, each service at its own deadline; db is critical and stays until its node is fenced.
# Fencing waits, so that all of this can be watched first.
name: split-brain
about: two of five nodes are cut off with services on them; the three others go on
nodes: 5
fencing: {delay: 12s}
cast: {busy: runs db, calm: follower}
steps:
  - after: 5s
    say: $busy and $calm are cut from the other three, as when the switch between them dies
    do: [cut $busy $calm]
    see: >-
      the other three keep or elect a leader within two seconds; $busy and $calm say NO QUORUM, refuse writes and
      count down to when each service there stops; db is critical and runs on, so nobody else starts it
  - after: 10s
    say: nothing more; the majority fences $busy about 12 s after it was lost, counted by whoever leads then
    see: >-
      services that are not critical run on the majority by now; db reads RUNNING-UNCONFIRMED, blocked until
      $busy is fenced, then starts elsewhere
  - after: 25s
    say: the switch works again
    do: [heal]
    see: $calm comes back by itself with a higher lease epoch, and what still runs there is kept; $busy is off
  - after: 10s
    say: $busy is powered on again
    do: [restart $busy]
    see: $busy is back with nothing running, and takes part again
