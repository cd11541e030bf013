# A project with each kind of published port.
name: wiki
x-server: &server
  image: IMAGE
  pull_policy: never
  init: true
  restart: always
  command: sh -c 'echo $$GREETING >/index.html; exec busybox httpd -f -h /'
  env_file: .env
services:
  web: {<<: *server, ports: ["PORT_1:80"], x-quorate: {host: wiki.example}}
  admin: {<<: *server, ports: ["127.0.0.1:PORT_2:80"], x-quorate: {host: admin.example}}
  status: {<<: *server, ports: ["PORT_3:80"]}
