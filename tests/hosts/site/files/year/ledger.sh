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
# The realm only names the process for the judge.
exec busybox httpd -r "$1" -f -h pages -p "$3"
