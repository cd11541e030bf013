# The keys that came with release 0.5.
name: shop
artifact: shop@1.4.2
configs:
  - {name: shop.yaml, version: 3, path: conf/shop.yaml, on_change: signal, signal: SIGUSR2}
  - {name: passwords, as: env}
sgrid_variables: true
spec: {runtime: java, program: shop.jar, port: 8080}
state: {dir: data}
stop: {linger: 5s}
---
job: dump
schedule: "30 2 * * MON-FRI"
time_zone: Europe/Berlin
spread: 10m
missed: {all: 10}
start_within: 10m
timeout: 1h
retries: {max: 2, backoff: 10s..5m}
on_lost: fail
history: {good: 3, bad: 20}
spec: {command: [/usr/bin/dump]}
state: {dir: data}
---
job: digest
after: dump
workers: mail
shards: 4
overlap: {allow: 3}
spec: {command: [digest]}
