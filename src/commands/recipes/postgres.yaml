# PostgreSQL with one primary and synchronous replicas. docs/primaries.md says which writes survive a failover.
#
# Each node runs as root and needs PostgreSQL 15 or later, without the package's own server on the same port:
#   apt install postgresql && systemctl disable --now postgresql
# Before the first deploy, store the password of the user postgres:
#   quorate config put @NAME@-password --secret -f FILE
name: "@NAME@"
replicas: @REPLICAS@
@ADDRESS@
# The database stops while the cluster has no quorum. With `critical` it continues, but a failover then needs a fence method.
priority: high
state: {dir: data}
primary:
  hooks: [bash, postgres.sh]
  # A commit is acknowledged once this many replicas have it on disk.
  sync: 1
spec:
  command: [bash, postgres.sh, run]
  user: postgres
  port: @PORT@
  environment:
    INITDB_OPTIONS: --encoding=UTF8 --locale=C.UTF-8
before_start:
  - {command: [bash, postgres.sh, prepare], timeout: 1h}
health:
  exec: {command: [bash, postgres.sh, alive]}
  interval: 2s
  timeout: 5s
  min_uptime: 1s
restart: {backoff: 200ms..10s}
# SIGINT is PostgreSQL's fast shutdown. SIGTERM would wait for all clients to leave.
stop: {signal: SIGINT, grace: 1m, isolated_grace: 0s}
configs:
  - {name: "@NAME@-password", path: password}
  - name: postgresql.conf
    text: |
      listen_addresses = '*'
      max_connections = 100
      shared_buffers = 128MB
      # A replica that falls further behind than this is cloned again.
      wal_keep_size = 1GB
      # A shutdown may wait this long for a client that connected and then fell silent, as when the address moves.
      authentication_timeout = 5s
      max_wal_senders = 32
      wal_sender_timeout = 15s
      wal_receiver_timeout = 15s
      wal_retrieve_retry_interval = 1s
      # postgres.sh writes this file. Keep the line last.
      include 'role.conf'
  - name: pg_hba.conf
    text: |
      # postgres.sh needs these three lines. Replicas log in as quorate, and only a primary lets them in.
      local all,replication postgres        peer
      host  all,replication @locked-out all reject
      host  all,replication quorate     all scram-sha-256
      # Your clients.
      host  all,replication all         all scram-sha-256
  - name: postgres.sh
    text: |
@SCRIPT@
