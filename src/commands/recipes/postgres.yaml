# PostgreSQL with one primary and synchronous replicas; see docs/postgresql.md. On each host:
#   apt install postgresql && systemctl disable --now postgresql
# The first deploy generates the password of the user postgres, unless the secret @NAME@-password exists.
# On the cluster's hosts, @NAME@.quorate.internal leads to the primary, and replica.@NAME@.quorate.internal to the replicas.
name: "@NAME@"
replicas: @REPLICAS@
@ADDRESS@
spec: {port: @PORT@}
@BACKUP@
# A commit is acknowledged once a replica has it on disk. On a single host the primary runs alone until more hosts join.
database:
  kind: postgres
  parameters:
    max_connections: 100
    shared_buffers: 128MB
