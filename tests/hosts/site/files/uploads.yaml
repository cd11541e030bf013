services:
  wordpress:
    volumes: ["./media.php:/usr/share/wordpress/media.php:ro"]
x-quorate:
  host: blog.example
  copies: 1
  max_loss: 5m
  backup: {repository: /run/host/shared/backups, schedule: "@yearly"}
