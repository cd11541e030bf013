# A project with each kind of data: a volume, a folder of the host, and the VOLUME of its image.
name: shop
services:
  web:
    image: IMAGE
    pull_policy: never
    init: true
    restart: always
    command: sleep 999
    env_file: .env
    environment: {ROUND: "${ROUND}"}
    volumes: ["files:/files", "./photos:/photos"]
volumes:
  files:
x-quorate:
  backup: {repository: STORAGE/backups, schedule: "@yearly"}
