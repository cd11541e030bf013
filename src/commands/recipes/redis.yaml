# Redis with one primary and its replicas; see docs/primaries.md. On each host, and then once:
#   apt install redis-server && systemctl disable --now redis-server
#   quorate config put @NAME@-password --secret -f FILE
# On the cluster's hosts, @NAME@.quorate.internal leads to the primary, and replica.@NAME@.quorate.internal to the replicas.
name: "@NAME@"
replicas: @REPLICAS@
@ADDRESS@
spec: {port: @PORT@}
@BACKUP@
# A write is sure to survive a failover only after `WAIT 1 TIMEOUT` has answered 1 or more on the same connection.
# On a single host the primary runs alone until more hosts join.
database:
  kind: redis
  parameters:
    repl-backlog-size: 64mb
