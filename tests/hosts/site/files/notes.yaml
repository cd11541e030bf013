services:
  web:
    image: busybox
    restart: always
    init: true
    command: sh -c 'test -f index.html || echo "notes since $$(date)" >index.html; exec httpd -f -p 8081'
    working_dir: /pages
    ports: ["8081:8081"]
    volumes: ["pages:/pages"]
volumes:
  pages:
