#!/bin/sh
# A web application that keeps its writes in a file: ledger.sh NAME FOLDER [ADDRESS:]PORT. It answers like app.py.
set -eu
RUN=$(cat /proc/sys/kernel/random/uuid)
export RUN LEDGER="$2/ledger"
touch "$LEDGER"
mkdir -p pages/cgi-bin
cat >pages/cgi-bin/ledger <<'PAGE'
#!/bin/sh -e
[ -z "${DELAY:-}" ] || sleep "$DELAY"
[ -z "$QUERY_STRING" ] || echo "$QUERY_STRING" >>"$LEDGER"
printf 'Content-Type: text/plain\r\n\r\n%s %s\n' "$RELEASE" "$RUN"
[ -n "$QUERY_STRING" ] || cat "$LEDGER"
echo end
PAGE
chmod +x pages/cgi-bin/ledger
# A project with a database then gives each write a row, and catches up after the database has been away.
if [ -n "${DATABASE_URL:-}" ]; then
  while sleep 2; do
    PGCONNECT_TIMEOUT=3 psql -q "$DATABASE_URL" -c 'set client_min_messages = error' \
      -c 'create table if not exists orders (key text primary key, noted timestamptz default now())' \
      -c 'create temporary table ledger (key text)' -c 'copy ledger from stdin' \
      -c 'insert into orders (key) table ledger on conflict do nothing' <"$LEDGER" || true
  done &
fi
# The realm only names the process for the judge.
exec busybox httpd -r "$1" -f -h pages -p "$3"
