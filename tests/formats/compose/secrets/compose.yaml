# No value of an env_file may reach the service file or a note, however it is written or passed on.
services:
  app:
    image: app
    restart: always
    env_file:
      - .env
      - forms.env
      - {path: raw.env, format: raw}
      - {path: missing.env, required: false}
    environment:
      - REMOVED
      - URL=postgres://app:${PASSWORD}@db
    secrets: [token]
    configs: [login, empty]
  db:
    image: db
    restart: always
    environment:
      POSTGRES_PASSWORD: $PASSWORD
      PASSWORD:
secrets:
  token: {environment: PASSWORD}
configs:
  login: {content: "app:${PASSWORD}"}
  empty: {content: ""}
