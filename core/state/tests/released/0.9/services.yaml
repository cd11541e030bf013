# The keys that came with release 0.9.
name: mail
state: {dir: data, shared: [/mnt/nfs/mail]}
spec: {command: [mail]}
---
name: orders
database: postgres
---
name: accounts
replicas: 2
database:
  kind: postgres
  password: accounts-password
  tls: accounts-certificate
  parameters: {work_mem: 8MB}
  access: [host all all all scram-sha-256]
  initdb: [--locale=C]
---
name: adopted
database: {kind: postgres, adopt: "n1:/srv/postgres"}
---
name: restored
database: {kind: postgres, restore: [restore-backup]}
