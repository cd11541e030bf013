  # Two Caddys of one account would share port 80 without an error, and each would get half of the requests.
  - command:
      - sh
      - -c
      - |
        if [ -d /run/systemd/system ] && { systemctl -q is-active caddy || systemctl -q is-enabled caddy; } 2>/dev/null; then
          echo "caddy.service of this host also uses port 80; run there: systemctl disable --now caddy"
          exit 1
        fi
