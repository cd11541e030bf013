# The keys that came with release 0.4.
name: web
replicas: 6
group: shop
spec: {command: [/usr/bin/web], port: 8080}
update: {canary: 2, parallel: 2, healthy_for: 30s, deadline: 10m, on_failure: roll_back, approve: by_hand}
---
name: database
group: shop
spec: {command: [/usr/bin/database]}
state: {dir: data}
update: {on_failure: hold}
