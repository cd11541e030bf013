#!/bin/sh
# Makes the shop's images from the programs of this machine: images.sh REGISTRY
# The database and the worker go to the registry, and leave the engine. The web server is built here, and stays here.
set -eu
registry=$1
work=$(mktemp -d /run/host/shared/images.XXXXXX)
trap 'rm -rf "$work"' EXIT

add_busybox() {
  mkdir -p "$1/bin" "$1/etc" "$1/tmp"
  chmod 1777 "$1/tmp"
  cp /bin/busybox "$1/bin/"
  for name in $(busybox --list); do [ -e "$1/bin/$name" ] || ln -s busybox "$1/bin/$name"; done
}
publish() { # NAME, with the rest of its Dockerfile on stdin
  { printf 'FROM scratch\nADD root.tar /\n' && cat; } >"$work/Dockerfile"
  tar -C "$work/root" -cf "$work/root.tar" . && rm -rf "$work/root"
  docker build --quiet --tag "$registry/$1:1" "$work"
  docker push --quiet "$registry/$1:1"
  docker rmi "$registry/$1:1"
}

root=$work/root
programs=/usr/lib/postgresql/15
add_busybox "$root"
for file in bin/postgres bin/initdb bin/pg_isready bin/psql lib/plpgsql.so lib/dict_snowball.so; do
  echo "$programs/$file"
  ldd "$programs/$file" | grep -o '/[^ ]*'
done | sort -u | xargs cp --parents --dereference --target-directory "$root"
cp --parents --recursive --target-directory "$root" /usr/share/postgresql/15
printf 'root:x:0:0::/:/bin/sh\npostgres:x:999:999::/:/bin/sh\n' >"$root/etc/passwd"
install -d -o 999 -g 999 -m 700 "$root/var/lib/postgresql/data"
install -d -o 999 -g 999 "$root/var/run/postgresql"
cat >"$root/start" <<'START'
set -e
if [ ! -e "$PGDATA/PG_VERSION" ]; then
  initdb --auth trust --no-locale --no-sync
  echo 'host all all all trust' >>"$PGDATA/pg_hba.conf"
  echo 'create table orders (number int)' | postgres --single postgres
fi
exec postgres -c listen_addresses='*'
START
# Like many published images, it leaves the interval of its check at 30 s.
publish postgres <<DOCKERFILE
ENV PATH=$programs/bin:/bin PGDATA=/var/lib/postgresql/data
USER postgres
VOLUME /var/lib/postgresql/data
STOPSIGNAL SIGINT
HEALTHCHECK CMD ["pg_isready", "--host", "127.0.0.1"]
CMD ["sh", "/start"]
DOCKERFILE

add_busybox "$root"
cat >"$root/start" <<'START'
trap exit TERM
[ -e /identity/id ] || cat /proc/sys/kernel/random/uuid >/identity/id
while :; do
  mkdir -p /orders/done
  cmp -s /identity/id /orders/worker || cp /identity/id /orders/worker
  find /orders -maxdepth 1 -name '[0-9]*' -exec mv -t /orders/done {} +
  sleep 2 &
  wait
done
START
publish worker <<'DOCKERFILE'
VOLUME /identity
HEALTHCHECK --interval=10s CMD ["test", "-s", "/identity/id"]
CMD ["sh", "/start"]
DOCKERFILE

mkdir -p "$work/web/site/cgi-bin"
cat >"$work/web/site/cgi-bin/shop" <<'CGI'
#!/bin/sh
ask() { psql --host db --username postgres --no-align --tuples-only --quiet --command "$1"; }
printf 'Content-Type: text/plain\r\n\r\n'
case $QUERY_STRING in
  rows) ask 'select number from orders' ;;
  files) ls /orders /orders/done | grep '^[0-9]' ;;
  worker) cat /orders/worker ;;
  *) ask "insert into orders values ($QUERY_STRING)" && : >"/orders/$QUERY_STRING" ;;
esac && echo ok
CGI
chmod +x "$work/web/site/cgi-bin/shop"
cat >"$work/web/Dockerfile" <<DOCKERFILE
FROM $registry/postgres:1
COPY site /site
USER root
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s CMD ["pidof", "httpd"]
CMD ["httpd", "-f", "-h", "/site"]
DOCKERFILE
docker build --quiet --tag shop-web:local "$work/web"
