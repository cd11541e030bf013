#!/usr/bin/env bash
# Starts a container engine on a host of host.sh, and loads the image `tools`: engine.sh docker|podman [newest] [OPTION..]
set -euo pipefail
[ "$(findmnt -n -o SOURCE /etc)" = etc ]
engine=$1
shift
if [ "${1:-}" = newest ]; then
  programs=${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/docker-new/usr
  "$programs/sbin/dockerd" --version >/dev/null
  PATH=$programs/sbin:$programs/bin:$PATH
  shift
fi
if [ "$engine" = docker ]; then
  echo '{}' >/run/daemon.json
  setsid dockerd --config-file /run/daemon.json "$@" &>/run/engine.log &
else
  mkdir -p /run/podman
  printf '%s\n' '[containers]' 'default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]' \
    '[engine]' 'runtime = "runc"' 'cgroup_manager = "cgroupfs"' 'events_logger = "file"' 'lock_type = "file"' \
    >/etc/containers/containers.conf
  setsid podman system service --time 0 unix:///run/podman/podman.sock &>/run/engine.log &
fi
timeout 60 sh -c "until $engine info; do sleep 0.2; done" &>/dev/null || { cat /run/engine.log; exit 1; }

root=/run/image psql=/usr/lib/postgresql/15/bin/psql
mkdir -p "$root"/{bin,etc,www}
cp /bin/busybox "$psql" "$root/bin/"
cp /etc/passwd "$root/etc/"
ldd "$psql" | grep -o '/[^ ]*' | xargs cp --parents --dereference --target-directory "$root"
chroot "$root" /bin/busybox --install -s /bin
head -c 2000000 /dev/zero >"$root/www/index.html"
tar -C "$root" -c . | "$engine" import --change 'ENV PATH=/bin' - localhost/tools:1 >/dev/null
"$engine" version --format "$engine {{if .Server}}{{.Server.Version}}{{else}}{{.Client.Version}}{{end}}"
