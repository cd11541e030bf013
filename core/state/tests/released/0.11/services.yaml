# The keys that came with release 0.11.
name: front
health: {http: {port: 8080}, certificate_port: https}
spec: {command: [serve], ports: {https: auto}}
---
name: archive
state: {dir: data, backup: {repository: /mnt/backup, secret: restic, schedule: "@hourly", keep: 3}}
configs: [{name: script, as: file, path: archive, executable: true}]
spec: {command: [archive]}
---
name: wiki
executor: docker
configs: [{name: theme, as: folder, path: /theme}]
spec:
  image: wiki
  volumes: ["pages:/pages"]
  mounts: [{source: /srv/logo, target: /logo}]
  propagation: {/logo: rslave}
  pid: host
---
name: wiki-setup
executor: docker
needs: [wiki]
starts: with_keeper
placement: {with: wiki}
restart: on_failure
state: {from_image: true, max_loss: all}
spec:
  image: setup
  keep_image_volumes: true
  no_host_variables: true
  mounts: [{source: archive, target: /archive, external: true, selinux: z}]
  volumes: [{name: pages, target: /pages, from: wiki}]
