services:
  db:
    image: 10.61.1.4:5000/postgres:1
    restart: always
    volumes: ["rows:/var/lib/postgresql/data"]
  web:
    image: shop-web:local
    restart: always
    init: true
    depends_on: [db]
    ports: ["8080:80"]
    volumes: ["orders:/orders"]
  worker:
    image: 10.61.1.4:5001/worker:1
    restart: always
    depends_on: [web]
    volumes: ["orders:/orders"]
volumes:
  rows:
  orders:
