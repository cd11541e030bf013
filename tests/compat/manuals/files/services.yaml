# The services and the job that the manuals speak of.
name: web
configs: [shop.yaml, {name: passwords, as: env}]
spec: {command: [sleep, "999"]}
---
name: db
state: {dir: data, backup: {repository: STORAGE/backups, schedule: "@yearly"}}
spec: {command: [sleep, "999"]}
---
job: report
schedule: "@yearly"
spec: {command: [echo, done]}
