# The keys that came with release 0.13.
name: notes.stack
stack:
  services: [notes-web]
  volumes: [{name: rows}]
  folders: [{name: data, path: /srv/notes/data}]
  excluded_paths: [/srv/notes/data/cache]
state: {backup: {keep: 3}}
---
name: notes-web
group: notes
executor: docker
needs: notes.stack
placement: {with: notes.stack}
update: {order: overlap}
spec: {image: web, volumes_in: notes.stack, volumes: ["rows:/rows"]}
---
name: cache
state: {dir: data, backup: false}
spec: {command: [cache]}
---
name: entrance
front:
  role: single
  email: ops@shop.example
  acme_ca: https://127.0.0.1:1/directory
  acme_ca_root: "-----BEGIN CERTIFICATE----- MIIB -----END CERTIFICATE-----"
  certificates: [colour]
---
name: staging
labels: {host: staging.example}
route: {redirect_www: true, basic_auth: users, caddy: encode gzip}
spec: {command: [staging]}
