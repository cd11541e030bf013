# Uses every key of a service file. What would need an engine, an address or a real program waits for `gate`, which
# never runs.
name: gate
replicas: 0
spec: {command: [sleep, "1000"]}
---
name: disk
priority: high
exclusive: true
labels: {team: shop}
group: shop
runbook: call the shop team
before_start: [{command: ["true"], timeout: 1m}]
after_stop: [{command: ["true"], timeout: 1m}]
state: {dir: data, copies: 1, max_loss: 5m, every: 10s, pause: 1s, shared: [/mnt/shared]}
stop: {signal: SIGINT, grace: 2s, isolated_grace: 0s, linger: 0s}
restart: {policy: always, backoff: 1s..60s, move_after: 3}
resources: {cpu: 0.01, memory_mib: 8}
spec: {command: [sh, -c, "echo mounted; exec sleep 1000"], environment: {LOG_LEVEL: info}}
---
name: share
needs: [disk]
placement: {with: disk}
artifact: files
sgrid_variables: true
configs:
  - {name: colour, version: 1, as: file, path: conf/colour, on_change: signal, signal: SIGUSR2}
  - {name: greeting, text: hello, template: true, check: ["true"], on_change: rewrite}
spec: {command: [sleep, "1000"], ports: {http: auto}}
---
name: reader
needs: [disk]
placement: {apart: [disk]}
spec: {command: [sleep, "1000"]}
---
name: collector
replicas: every_node
exclusive: false
on_isolation: keep
spec: {command: [sleep, "1000"]}
---
name: orders
replicas: 2
state: {dir: data}
primary: {hooks: ["false"], sync: 0, max_lag: 1048576, failover: by_hand, timeout: 2m, rebuild_after: 1h}
spec: {command: [sleep, "1000"], port: auto}
---
name: accounts
replicas: 0
database:
  kind: postgres
  password: colour
  tls: colour
  parameters: {work_mem: 8MB}
  access: [host all all all scram-sha-256]
  initdb: [--locale=C]
---
name: adopted
replicas: 0
database: {kind: postgres, password: colour, adopt: "n1:/srv/absent"}
---
name: restored
replicas: 0
database: {kind: postgres, password: colour, restore: ["false"]}
---
name: front
after: gate
replicas: 2
address: {ip: 198.51.100.50, interface: absent0, attach: [/bin/false]}
placement:
  constraints: [zone != z9]
  affinity: [{constraint: zone == z1, weight: 20}]
  spread: require
  apart: [orders]
  rebalance: auto
health:
  http:
    port: 8443
    path: /healthz
    scheme: https
    headers: {Host: shop.example}
    tls_skip_verify: true
    follow_redirects: true
    expected_status: [200, 204]
  host: 127.0.0.1
  interval: 5s
  timeout: 2s
  failures: 5
  successes: 2
  start_period: 5m
  on_failure: withdraw
  min_uptime: 5s
update: {parallel: 2, canary: 1, healthy_for: 1m, deadline: 10m, on_failure: hold, approve: by_hand}
spec:
  runtime: java
  program: /opt/app.jar
  options: [-Xss2m]
  arguments: [serve]
  working_dir: /srv
  user: nobody
  port: 8443
  cpu_limit: 0.5
  memory_limit: 512m
  memory_high: 400m
  pids_limit: 100
  io_read_limit: 10m
  io_write_limit: 10m
---
name: api
after: gate
replicas: 2
health: {grpc: {port: rpc, service: shop.Orders}, certificate_port: rpc}
update: {order: start_first}
spec: {command: [api], ports: {rpc: auto}}
---
name: ledger
after: gate
state: {dir: data, copies: 1, max_loss: all, snapshot: [./write-snapshot]}
spec: {command: [ledger]}
---
name: wiki
after: gate
group: docs
executor: docker
state: {dir: volumes, copies: 1, max_loss: all}
health: {exec: {command: [check]}}
spec:
  image: localhost/wiki
  pull: never
  entrypoint: [wiki]
  ports: [{name: http, address: 127.0.0.1, host: auto, container: 80, transport: tcp}]
  mounts: [{source: /srv/logo, target: /logo, read_only: true}]
  network: group
  labels: {com.example.team: docs}
  aliases: [www]
  volumes: [{name: pages, target: /pages, no_copy: true}]
  tmpfs: [/run]
  read_only: true
  keep_image_volumes: true
  no_healthcheck: true
  init: true
  cap_add: [NET_ADMIN]
  cap_drop: [ALL]
  ulimits: {nproc: 512}
  extra_hosts: ["db.example:198.51.100.5"]
  hostname: wiki
  dns: [127.0.0.1]
  shm_size: 256m
  sysctls: {net.core.somaxconn: 1024}
  devices: [/dev/null]
  group_add: [video]
  pid: host
  propagation: {/logo: rslave}
  security_opt: [no-new-privileges]
---
name: indexer
executor: docker
needs: [wiki]
placement: {with: wiki}
spec:
  image: localhost/indexer
  pull: never
  privileged: true
  volumes: [{name: pages, target: /pages, from: wiki, read_only: true}]
---
name: wiki-setup
executor: docker
needs: [wiki]
starts: with_keeper
placement: {with: wiki}
restart: on_failure
role: step
state: {from_image: true, max_loss: all}
spec:
  image: localhost/setup
  pull: never
  keep_image_volumes: true
  no_host_variables: true
  mounts: [{source: archive, target: /archive, external: true, selinux: z}]
  volumes: [{name: pages, target: /pages, from: wiki}]
---
name: mail
after: gate
executor: systemd
health: {tcp: {port: 2525}}
spec: {unit: absent.service}
---
name: machine
after: gate
executor: libvirt
spec:
  vm_image: /srv/absent.qcow2
  vm_memory: 64m
  vm_cpus: 2
  vm_disk_size: 1g
  vm_disposable: true
  vm_user_data: "#cloud-config"
  vm_network_config: "version: 2"
  vm_network: none
  vm_graphics: vnc
  boot: {kernel: /srv/vmlinuz, initrd: /srv/initrd, arguments: console=ttyS0}
---
job: report
schedule: "@at 2099-01-01 00:00"
time_zone: Europe/Berlin
spread: 10m
overlap: forbid
missed: last
start_within: 10m
timeout: 1h
retries: {max: 2, backoff: 10s..5m}
on_lost: fail
shards: 2
history: {good: 3, bad: 20}
before_start: [["true"]]
spec: {command: [echo, reported]}
---
job: send
workers: senders
spec: {command: [send]}
---
name: archive
replicas: 0
on_isolation: 30s
state: {dir: data, backup: {repository: /mnt/backup, secret: restic, schedule: "@hourly", keep: 3, pause: 2m, read_only: true,
  keep_daily: 7, keep_weekly: 4, keep_monthly: 6, exclude: [cache], from: live}}
configs: [{name: colour, as: file, path: archive, executable: true}]
spec: {command: [archive]}
---
name: backend
replicas: 0
executor: docker
listen: private
address: {ip: 198.51.100.51, interface: absent0, attach: [/bin/false], secret: restic}
spec: {image: backend, ports: ["8099:80"]}
---
name: notes.stack
stack:
  services: [notes-db]
  volumes: [{name: rows, alias: pages, empty: true, per_instance: true}]
  snapshot_in: notes-db
  folders: [{name: data, path: /srv/notes/data}, {name: conf, path: /srv/notes/conf, only_read: true}]
  excluded_paths: [/srv/notes/data/cache]
project_database: {server: accounts, name: pages, extensions: [pg_trgm], adopt: true, shared_with: [reports]}
before_release: backup
---
name: notes-db
group: notes
replicas: 0
executor: docker
needs: notes.stack
placement: {with: notes.stack}
uses_database: notes
on_clone: [./scrub]
on_proof: [./check-data]
clone_may_reach: ["api.example:443"]
spec: {image: db, pull: never, volumes_in: notes.stack, volumes: ["rows:/rows"]}
---
name: entrance
replicas: 0
front:
  role: single
  email: ops@shop.example
  acme_ca: https://127.0.0.1:1/directory
  acme_ca_root: "-----BEGIN CERTIFICATE----- MIIB -----END CERTIFICATE-----"
  certificates: [colour]
  trusted_proxies: [192.0.2.0/24]
---
name: staging
replicas: 0
labels: {host: staging.example}
route: {redirect_www: true, basic_auth: users, caddy: encode gzip, timeout: 30s, maintenance: true, maintenance_page: <p>Soon</p>}
spec: {command: [sleep, "1000"]}
