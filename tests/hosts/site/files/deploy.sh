#!/usr/bin/env bash
# Deploys the site's services as their administrator would, on the first host: deploy.sh [blog]
set -euo pipefail
shared=$(dirname "$0")
cd /srv

# The recipes have no option for a routed address.
attach_on() { sed -E "s|^address: (.*)|address: {ip: \1, interface: $1, attach: [/usr/local/bin/attach-ip]}|"; }

printf site | quorate config put db-password --secret -f -
quorate recipe postgres --address 10.61.2.50 | attach_on eth1 >db.yaml
quorate recipe caddy --address 10.61.1.50 --acme-ca https://10.61.1.4:14000/dir | attach_on eth0 >front.yaml
cp "$shared/web.yaml" .
for project in notes "$@"; do install -D -m 644 "$shared/$project.yaml" "$project/compose.yaml"; done

deploy() { quorate deploy -f "$1" --wait --timeout 4m; }
deploy db.yaml &
database=$!
deploy notes/compose.yaml &
notes=$!
deploy front.yaml
# The front pauses for a minute if its first order comes before the provider routes the address, so the names come afterwards.
curl -fs --retry 60 --retry-delay 1 --retry-all-errors http://10.61.1.254/routed/10.61.1.50
deploy web.yaml
wait "$database"
wait "$notes"

if [ "${1:-}" = blog ]; then
  cp "$shared/wp-config.php" blog/
  deploy blog/compose.yaml
  curl -fsS -o /dev/null --retry 60 --retry-delay 2 --retry-all-errors 'https://blog.example/wp-admin/install.php?step=2' \
    -d 'weblog_title=Blog&user_name=admin&admin_password=site&admin_password2=site&admin_email=admin@blog.example'
fi
