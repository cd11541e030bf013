# The three hosts share one machine, so its processors and its disk get this load three times.
name: greedy
replicas: 3
spec:
  command:
    - sh
    - -c
    - |
      for n in $(seq $((2 * $(nproc)))); do while :; do :; done & done
      for n in 1 2 3 4; do
        while :; do dd if=/dev/zero of=fill.$n bs=4M count=32 oflag=direct conv=fsync,notrunc status=none; done &
      done
      wait
  # A fixed port puts one instance on each host.
  port: 9000
