#!/usr/bin/env bash
# Gives the booted hosts what they have before there is a cluster: prepare.sh IMAGES [blog]
set -euo pipefail
cd "$(dirname "$0")"
images=(busybox)
[ "${2:-}" != blog ] || images+=(mariadb wordpress)

on_all() { # with a script on stdin
  local script host job jobs=()
  script=$(cat)
  for host in 1 2 3; do
    ./site.sh on "$host" sh -ec "cd /run/host/shared; $script" &
    jobs+=($!)
  done
  for job in "${jobs[@]}"; do wait "$job"; done
}

cc -shared -fPIC -o slow-sync.so slow-sync.c
printf '127.0.0.1 localhost\n10.61.1.50 www.example blog.example\n' >hosts
on_all <<'HOST'
install slow-sync.so /usr/local/lib/
echo /usr/local/lib/slow-sync.so >/etc/ld.so.preload
printf '#!/bin/sh\n# quorate: probe\nexec curl -fsS -m 5 "http://10.61.1.254/$1/$QUORATE_ADDRESS"\n' >/usr/local/bin/attach-ip
chmod +x /usr/local/bin/attach-ip
./prepare-host.sh
HOST

# An image is made once, so that it has the same id everywhere, as after a pull.
for image in "${images[@]}"; do ./site.sh on 1 docker import - "$image" <"$1/$image.tar"; done
./site.sh on 1 docker save "${images[@]}" >images.tar
on_all <<'HOST'
docker image inspect busybox >/dev/null 2>&1 || docker load --quiet --input images.tar
install -D -m 644 control.yaml /srv/control/compose.yaml
docker compose --project-directory /srv/control up --detach
HOST
rm images.tar
