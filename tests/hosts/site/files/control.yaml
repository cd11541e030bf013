services:
  web:
    image: busybox
    restart: always
    init: true
    command: sh -c 'echo control >index.html; exec httpd -f -p 8000'
    working_dir: /tmp
    ports: ["8000:8000"]
