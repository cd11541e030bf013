# One copy, never two: it keeps its state, which a migration takes along.
name: database
priority: critical
replicas: 1
exclusive: true
spec:
  command: [quorate, workload, --http, "127.0.0.1:8090", --state, data, --record, record.jsonl]
  environment: {MODE: primary}
  memory_limit: 256
state: {dir: data}                 # if its node is lost, it waits for these data: see `quorate state`
placement:
  affinity: [{constraint: zone == a, weight: 20}]
health: {tcp: {port: 8090}, failures: 5, start_period: 10s}
stop: {grace: 20s}
restart: {policy: on_failure, backoff: 2s..30s}
