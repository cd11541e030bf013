# No key came with release 0.3. These services leave everything to its defaults.
name: database
spec: {command: [/usr/bin/database]}
state: {dir: data}
health: {tcp: {port: 5432}}
---
name: web
replicas: 3
spec: {command: [/usr/bin/web], port: 8080}
