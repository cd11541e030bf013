# The leader loses everybody. It still believes that it leads, and must not act as if it did.
name: isolated-leader
about: the leader alone is cut off; another is elected, and the old one accepts nothing
nodes: 3
fencing: {auto: off}
cast: {old: leader}
steps:
  - after: 5s
    say: $old, which leads, is cut from all others
    do: [cut $old]
    see: >-
      another node leads within two seconds; $old says that no quorum answers it, is never green, and refuses
      writes with no_quorum; its lease ends and with it what is not critical there
  - after: 15s
    say: $old is connected again
    do: [heal]
    see: $old follows the new leader and gets its lease back by a committed rejoin; what still ran there is kept
