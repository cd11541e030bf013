# The keys that came with release 0.12.
name: api
on_isolation: 1m
listen: private
executor: docker
spec: {image: api, ports: ["8080:80"]}
---
name: notes.stack
stack:
  services: [notes-db]
  volumes: [{name: rows, alias: pages, empty: true, per_instance: true}]
  snapshot_in: notes-db
---
name: notes-db
group: notes
executor: docker
needs: notes.stack
placement: {with: notes.stack}
spec: {image: db, volumes_in: notes.stack, volumes: ["rows:/rows"]}
---
name: machine
executor: libvirt
spec:
  vm_image: /srv/absent.qcow2
  vm_memory: 64m
  vm_cpus: 2
  vm_disk_size: 1g
  vm_disposable: true
  vm_user_data: "#cloud-config"
  vm_network_config: "version: 2"
  vm_network: none
  vm_graphics: vnc
---
name: archive
state:
  dir: data
  backup: {repository: /mnt/backup, secret: restic, pause: 2m, read_only: true, keep_daily: 7, keep_weekly: 4, keep_monthly: 6,
    exclude: [cache], from: live}
spec: {command: [archive]}
