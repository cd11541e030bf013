name: shop
x-quorate: {database: db, before_release: backup, copies: 1, max_loss: 5m}

x-app: &app
  build: .
  env_file: .env
  volumes: [uploads:/uploads]
x-server: &server
  restart: always
  depends_on:
    migrate: {condition: service_completed_successfully}
  deploy:
    update_config: {order: start-first}

services:
  migrate:
    <<: *app
    command: sh run.sh python3 -m django migrate
    environment: {ROLE: migrate}
  web:
    <<: [*app, *server]
    command: sh run.sh python3 -m gunicorn --threads 3
    environment: {ROLE: web}
    expose: [8000]
    healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1:8000/"], start_period: 1m}
    x-quorate: {host: shop.example}
  worker:
    <<: [*app, *server]
    command: sh run.sh python3 worker.py
    environment: {ROLE: worker}
    healthcheck: {test: [CMD, test, -e, /tmp/ready], start_period: 1m}

volumes:
  uploads:
