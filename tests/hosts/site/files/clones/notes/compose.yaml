name: notes
services:
  db:
    image: notes-postgres
    restart: always
    user: postgres
    environment: {PGDATA: /data, ROLE: notes-db}
    command:
      - sh
      - -ec
      - |
        [ -e /data/PG_VERSION ] || { initdb --no-sync --encoding UTF8; echo 'host all all all trust' >/data/pg_hba.conf; }
        exec postgres -h 0.0.0.0 -k /tmp
    stop_signal: SIGINT
    volumes: [rows:/data]
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1], interval: 30s}
  app:
    image: django:5.2
    init: true
    restart: always
    environment: {ROLE: notes}
    command: python3 /notes.py write
    volumes: [files:/files, "./notes.py:/notes.py:ro"]
    depends_on:
      db: {condition: service_healthy}
    healthcheck: {test: [CMD, test, -e, /tmp/ready], start_period: 1m}
volumes:
  rows:
  files:
