# Two services in one file: work that may be killed at once, and an agent that stays on a cut-off node.
name: batch
priority: low
replicas: 4
spec: {command: [/bin/sh, -c, "while :; do date; sleep 5; done"]}
---
name: agent
replicas: 3
exclusive: false
on_isolation: keep
placement: {spread: require}
spec: {command: [/bin/sh, -c, "exec sleep infinity"]}
---
# A container on two hosts at most, since each copy takes port 8088 of its host. The engine restarts nothing: the cluster does.
name: shop
executor: docker                   # or podman
priority: high
replicas: 2
spec:
  image: shop/web:1.4
  pull: missing                    # missing | always | never
  environment: {MODE: production}
  ports: ["8088:80"]               # [ADDRESS:]HOST:CONTAINER[/tcp|/udp]
  mounts: ["/srv/shop:/data:ro", "shop-cache:/cache"]
  cpu_limit: 0.5
  memory_limit: 256                # MiB; beyond it the kernel kills, told as out of memory
  pids_limit: 200
state: {dir: state}                # seen inside as /quorate/state; a migration copies it
health: {http: {port: 8088, path: /healthz}, start_period: 20s}
stop: {signal: SIGTERM, grace: 10s}
---
# One copy, never two: it keeps its state, which a migration takes along.
name: database
priority: critical
replicas: 1
exclusive: true
spec:
  command: [quorate, workload, --http, "127.0.0.1:8090", --state, data, --record, record.jsonl]
  environment: {MODE: primary}
  memory_limit: 256
state: {dir: data}
placement:
  constraints: [disk == ssd]
  affinity: [{constraint: zone == a, weight: 20}]
health: {tcp: {port: 8090}, failures: 5, start_period: 10s}
stop: {grace: 20s}
restart: {policy: on_failure, backoff: 2s..30s}
---
# Every key that a service may have, for each executor.
name: process-all
executor: process
priority: low
replicas: 3
exclusive: false
on_isolation: keep
labels: {team: shop, tier: "2"}
spec:
  command: [/bin/sh, -c, "exec sleep infinity"]
  environment: {MODE: primary, EMPTY: ""}
  working_dir: work
  user: nobody
  port: 8080
  cpu_limit: 1.25
  memory_limit: 256
  memory_high: 200
  pids_limit: 50
  io_read_limit: 1000000
  io_write_limit: 2000000
state: {dir: data/kept}
resources: {cpu: 0.75, memory_mib: 300}
placement:
  constraints: [disk == ssd, node != n3]
  affinity: [zone == a, {constraint: zone != b, weight: -20}]
  spread: require
health:
  http: {port: 8080, path: /healthz}
  interval: 2s
  timeout: 250ms
  failures: 4
  successes: 2
  start_period: 3s
stop: {signal: SIGINT, grace: 7s}
restart: {policy: on_failure, backoff: 250ms..2m}
---
name: java-all
spec:
  runtime: java
  program: /opt/a.jar
  options: [-ea]
  arguments: [--profile, live]
  memory_limit: 1024
---
name: node-all
priority: high
spec: {runtime: node, program: /opt/a.js, options: [--trace-warnings], arguments: [a], memory_limit: 512}
restart: {policy: never}
---
name: binary-all
labels: {quorate/priority: critical}
exclusive: true
spec: {runtime: binary, program: /opt/a, arguments: [serve]}
health: {exec: {command: [/opt/a, check]}}
---
name: docker-all
executor: docker
replicas: 2
spec:
  image: registry.example:5000/shop/web:3@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
  pull: always
  command: [serve]
  entrypoint: [/bin/web]
  environment: {MODE: primary}
  working_dir: /work
  user: "1000:1000"
  ports: ["8088:80", "127.0.0.1:8089:81/udp", {address: "::1", host: 53, container: 54, transport: udp}]
  mounts: ["/srv/shop:/data:ro", "cache:/cache", {source: /srv/a, target: /a, read_only: true}]
  network: shop
  labels: {team: shop}
  cpu_limit: 0.5
  memory_limit: 64
  memory_high: 60
  pids_limit: 20
  io_read_limit: 1000000
  io_write_limit: 1000000
state: {dir: state}
health: {tcp: {port: 8088}}
---
name: podman-all
executor: podman
spec: {image: "web", pull: never, network: host}
---
name: systemd-all
executor: systemd
spec:
  command: [/usr/bin/python3, -m, http.server]
  environment: {A: b}
  working_dir: /srv
  user: nobody
  port: 8091
  cpu_limit: 1
  memory_limit: 512
health: {grpc: {port: 8091, service: shop}}
---
name: systemd-existing
executor: systemd
spec: {unit: haproxy.service}
---
name: libvirt-all
executor: libvirt
spec:
  vm_image: /srv/images/web.qcow2
  vm_memory: 1024
  vm_cpus: 2
  vm_network: "bridge:br0"
  vm_graphics: vnc
  boot: {kernel: /srv/vmlinuz, initrd: /srv/initrd, arguments: console=ttyS0}
---
name: libvirt-user
executor: libvirt
spec: {vm_image: /srv/images/web.qcow2, vm_memory: 64, vm_network: user, vm_graphics: spice}
---
name: libvirt-default
executor: libvirt
spec: {vm_image: /srv/images/web.qcow2, vm_memory: 64}
---
# A Java archive: java -Xmx768m -jar /opt/orders/orders.jar --profile live
name: orders
spec:
  runtime: java                    # java | node | binary
  program: /opt/orders/orders.jar
  arguments: [--profile, live]
  memory_limit: 1024               # the heap gets three quarters of it
  port: 8092                       # given as PORT
health: {tcp: {port: 8092}, start_period: 60s}
---
# A unit that systemd makes for each run, in a slice that the guard holds.
name: indexer
executor: systemd
spec:
  command: [/usr/bin/python3, -m, http.server, "8091"]
  user: nobody
  working_dir: /srv
  port: 8091
  cpu_limit: 1
  memory_limit: 512
health: {tcp: {port: 8091}}
---
# A unit that the hosts have already: disabled there, without Restart=, and started by nothing but the cluster.
name: proxy
executor: systemd
spec: {unit: haproxy.service}
stop: {grace: 30s}
---
# Three copies on three nodes, each answering on a port of its own host.
name: web
executor: process
priority: high
replicas: 3
labels: {team: shop}
spec:
  command: [quorate, workload, --http, "127.0.0.1:8080", --state, data, --record, record.jsonl]
  memory_limit: 128
  cpu_limit: 0.5
resources: {cpu: 0.2, memory_mib: 64}
placement: {spread: require}
health: {http: {port: 8080, path: /healthz}, interval: 1s, timeout: 500ms}
stop: {signal: SIGTERM, grace: 5s}
