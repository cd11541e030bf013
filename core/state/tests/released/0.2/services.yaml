# The keys that came with release 0.2.
name: database
exclusive: true
spec: {command: [/usr/bin/database]}
state: {dir: data}
runbook: restore the newest dump
health: {tcp: {port: 5432}, host: 10.0.0.1, min_uptime: 2s, start_period: 2s}
---
name: shop
executor: docker
spec: {image: "shop/web:1.4", ports: ["8443:443"]}
stop: {signal: SIGTERM}
health:
  http:
    port: 8443
    scheme: https
    headers: {Host: shop.example}
    tls_skip_verify: true
    follow_redirects: true
    expected_status: [200, 204]
