# The web server stores each request's query in PostgreSQL, and the worker converts it to capitals.
x-app: &app
  image: ${IMAGE}
  pull_policy: never
  restart: unless-stopped
  init: true
  env_file: app.env
  depends_on:
    db:
      condition: service_healthy

services:
  web:
    <<: *app
    command: httpd -f -p 8080 -h /www
    ports:
      - "127.0.0.1:${WEB_PORT}:8080"

  worker:
    <<: *app
    command: sh -c 'while sleep 0.5; do psql -qf /work.sql; done'
    volumes:
      - ./work.sql:/work.sql:ro

  db:
    image: ${IMAGE}
    pull_policy: never
    restart: unless-stopped
    command:
      - sh
      - -ec
      - |
        if [ ! -e $$PGDATA ]; then
          initdb --no-sync --pwfile=/run/secrets/password
          echo 'host all all all scram-sha-256' >>$$PGDATA/pg_hba.conf
          echo 'create table words (word text)' | postgres --single postgres
        fi
        exec postgres -h '*' -k ''
    environment:
      PGDATA: /data/main
    secrets: [password]
    stop_signal: SIGINT
    volumes:
      - data:/data
    healthcheck:
      test: pg_isready -h 127.0.0.1
      interval: 10s
      start_period: 5m

volumes:
  data:

secrets:
  password:
    file: password.txt
