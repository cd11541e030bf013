# A node dies with a critical service. Nobody may start that service before the node is surely off.
name: dead-node-with-critical
about: the node of a critical service dies; its service waits for proof, then starts elsewhere
nodes: 3
fencing: {delay: 25s}
cast: {dead: runs db}
steps:
  - after: 5s
    say: the process of $dead is killed
    do: [kill $dead]
    see: >-
      $dead is lost within seconds; instances that are not exclusive start elsewhere at once; db reads
      RUNNING-UNCONFIRMED, and `w` or `quorate why db` lists what would prove that it ended
  - after: 25s
    say: nothing more; fencing has waited for 25 s and comes now
    see: the fence device is asked, read back as off, and db starts on its standby copy under a higher token
  - after: 10s
    say: $dead is started again
    do: [restart $dead]
    see: $dead comes back with nothing running; db stays marked until you keep its new data or return to the old (`V`)
