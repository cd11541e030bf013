# The stack of front.rs, which adds the recipe for HAProxy.
name: db
state: {dir: data}
before_start:
  - [sh, -c, '[ -e data/PG_VERSION ] || { /usr/lib/postgresql/15/bin/initdb --no-sync --auth=trust --wal-segsize=1 data && echo "host all all samenet trust" >> data/pg_hba.conf; }']
spec:
  command: [sh, -c, 'exec /usr/lib/postgresql/15/bin/postgres -D data -h $HOST -p $PORT -k "" -c shared_buffers=4MB -c dynamic_shared_memory_type=mmap']
  user: postgres
  port: 5432
health: {tcp: {}, timeout: 5s}
stop: {signal: SIGINT}
---
name: schema
after: [db]
restart: on_failure
configs:
  - {name: db-host, template: true, text: "{{ services.db.endpoints[0].host }}"}
spec:
  command: [sh, -c, '/usr/lib/postgresql/15/bin/psql -U postgres -h "$(cat db-host)" -c "create table if not exists orders (id int)"']
---
name: web
replicas: 3
after: [schema]
labels: {host: "www.example, shop.example"}
spec: &server
  command: [sh, -c, 'exec "$0" workload --http $HOST:$PORT_HTTP', "@QUORATE@"]
  environment: {RELEASE: "@RELEASE@"}
  ports: {http: auto}
health: &health {http: {path: /healthz}, interval: 250ms, timeout: 5s, on_failure: withdraw}
stop: {linger: 5s}
---
name: admin
exclusive: false
labels: {host: "*"}
spec: *server
health: *health
update: {order: start_first, healthy_for: 2s}
stop: {linger: 5s}
---
name: agent
replicas: every_node
# If this label became syntax, HAProxy would refuse every request, or the whole file.
labels: {host: "a }\n  http-request deny\n#"}
spec: {command: [sleep, infinity]}
