services:
  db:
    image: mariadb
    restart: always
    command:
      - sh
      - -ec
      - |
        options="--user=mysql --datadir=/var/lib/mysql --skip-name-resolve --innodb-log-file-size=16M"
        test -d /var/lib/mysql/mysql || mariadb-install-db $$options --skip-test-db
        printf "create database if not exists blog;\ngrant all on blog.* to blog identified by 'site';\n" >/tmp/init.sql
        exec mariadbd $$options --socket=/tmp/socket --init-file=/tmp/init.sql
    volumes: ["rows:/var/lib/mysql"]
  wordpress:
    image: wordpress
    restart: always
    init: true
    depends_on: [db]
    command: php -S 0.0.0.0:80 -q -t /usr/share/wordpress
    ports: ["8082:80"]
    volumes:
      - uploads:/usr/share/wordpress/wp-content/uploads
      - ./wp-config.php:/usr/share/wordpress/wp-config.php:ro
volumes:
  rows:
  uploads:
x-quorate:
  host: blog.example
  listen: all
  copies: 1
  max_loss: 5m
