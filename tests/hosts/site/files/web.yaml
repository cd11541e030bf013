name: web
replicas: 3
labels: {host: www.example}
spec: {command: [/usr/bin/busybox, httpd, -f, -p, "8080"], user: www-data, port: 8080}
health: {http: {path: /}}
configs:
  - {name: index.html, text: web}
