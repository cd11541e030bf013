services:
  wordpress:
    volumes: ["./media.php:/usr/share/wordpress/media.php:ro"]
x-quorate:
  host: blog.example
  listen: all
  copies: 1
  every: 15s
  # Three hosts share the processors, so the default would drop many copies.
  pause: 3s
  max_loss: 5m
  backup: {repository: /run/host/shared/backups, schedule: "@yearly"}
