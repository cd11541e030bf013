#!/usr/bin/env bash
# make-image.sh NAME FOLDER: makes an image of this host's busybox and PostgreSQL, using the empty FOLDER.
set -euo pipefail
umask 022
mkdir -p "$2"/{bin,etc,data,www/cgi-bin} && cd "$2"
home=/usr/lib/postgresql/15
programs=("$home"/bin/{postgres,initdb,psql,pg_isready} "$home"/lib/{plpgsql,dict_snowball}.so)
mapfile -t libraries < <(ldd "${programs[@]}" | grep -o '/[^ ]* (' | cut -d' ' -f1 | sort -u)
cp -rL --parents "${programs[@]}" "${libraries[@]}" /usr/share/postgresql/15 /usr/share/zoneinfo/UTC /bin/busybox .
for name in sh httpd sleep; do ln -s busybox "bin/$name"; done
echo 'postgres:x:70:70::/data:/bin/sh' >etc/passwd
chown 70:70 data
cat >www/cgi-bin/words <<'END'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n%s: ' "$TITLE"
[ -z "$QUERY_STRING" ] || echo "insert into words values (:'word')" | psql -q -v word="$QUERY_STRING"
psql -Atc "select '[' || coalesce(string_agg(word, ' ' order by word), '') || ']' from words" 2>&1
END
chmod +x www/cgi-bin/words
tar -c . | docker import --change 'USER postgres' --change "ENV PATH=/bin:$home/bin" - "$1"
