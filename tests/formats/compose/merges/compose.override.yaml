services:
  app:
    env_file: [a.env]
    labels: {cleared: , added: second}
    devices: [{source: /dev/zero, target: /dev/x}]
    tmpfs: ["/run:size=2m"]
    ulimits: {nofile: 3}
    ports: ["0.0.0.0:82:82"]
    cap_add:
      !override
      - SYS_TIME
  environment: {healthcheck: {interval: 5s}, user: !reset null, hostname: kept}
