# The smallest useful service: three instances that print a line every five seconds.
name: hello
replicas: 3
spec: {command: [/bin/sh, -c, "while :; do echo hello from $QUORATE_NODE; sleep 5; done"]}
