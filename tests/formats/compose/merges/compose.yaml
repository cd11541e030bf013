include:
  - path: [part/first.yaml, part/second.yaml]
    project_directory: elsewhere
    env_file: part/part.env
services:
  app:
    image: app
    restart: always
    env_file: [a.env, b.env]
    label_file: a.env
    labels: {cleared: first, version: 1.10, flag: True}
    environment: {DAY: 2001-02-03, NO_DAY: 2001-02-30, TIME: 2001-02-03T04:05:06.70+02:00, TEXT: "a: !reset b"}
    devices: ["/dev/null:/dev/x"]
    tmpfs: ["/run:size=1m"]
    ulimits: {nofile: {soft: 1, hard: 2}}
    sysctls: {net.core.somaxconn: 010}
    extra_hosts: {both: [192.0.2.1, "2001:db8::1"]}
    ports: ["0.0.0.0:80:80", "[::]:80:80", "8000-8010:81", "82:82"]
    cap_add: [NET_ADMIN]
    cap_drop: [NET_RAW]
    dns: ""
    cpus: 0.0
    pid: host
    stop_grace_period: 1s500us
    volumes:
      - data:/data
      - /sys:/host/sys:ro,rslave
      - {type: tmpfs, target: /cache, tmpfs: {size: 1.5gb, mode: 01777}}
  environment:
    extends: included
    healthcheck: {test: [CMD, first]}
  worker:
    image: app
    restart: always
    volumes_from: ["app:ro"]
  a-service-whose-name-is-too-long-once-the-project-is-put-before-it:
    image: app
volumes:
  data:
