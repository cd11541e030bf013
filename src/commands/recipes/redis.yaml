# Redis with one primary and its replicas. A write is sure to survive a failover only after `WAIT 1 TIMEOUT` has
# answered 1 or more on the same connection: see docs/primaries.md.
#
# Each node runs as root and needs Redis 7, without the package's own server on the same port:
#   apt install redis-server && systemctl disable --now redis-server
# Before the first deploy, store the password:
#   quorate config put @NAME@-password --secret -f FILE
name: "@NAME@"
replicas: @REPLICAS@
@ADDRESS@
# Redis stops while the cluster has no quorum. With `critical` it continues, but a failover then needs a fence method.
priority: high
state: {dir: data}
primary:
  hooks: [bash, redis.sh]
  # The number of replicas that clients name in WAIT.
  sync: 1
spec:
  command: [bash, redis.sh, run]
  user: redis
  port: @PORT@
before_start:
  - [bash, redis.sh, prepare]
health:
  exec: {command: [bash, redis.sh, alive]}
  interval: 2s
  timeout: 5s
  min_uptime: 1s
restart: {backoff: 200ms..10s}
# Redis ignores SIGHUP. redis.sh takes the signal, records the position and shuts Redis down.
stop: {signal: SIGHUP, grace: 30s, isolated_grace: 0s}
configs:
  - {name: "@NAME@-password", path: password}
  - name: redis.conf
    text: |
      # A replica that falls further behind than this gets a full copy.
      repl-backlog-size 64mb
      repl-diskless-sync-delay 0
      repl-ping-replica-period 2
      repl-timeout 20
      shutdown-timeout 3
  - name: redis.sh
    text: |
@SCRIPT@
