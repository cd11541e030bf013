#!/usr/bin/env bash
# A container engine for one host of a lab: container-host.sh WORK classic|containerd|podman
# Run it in network and mount namespaces of its own. The engine listens on WORK/socket, and is started again whenever the
# process in WORK/pid ends. Debian 12's Docker lacks the containerd image store, so that one is taken from the site's root;
# QUORATE_DOCKER_ROOT names the root of another release.
set -euo pipefail
work=$1 kind=$2
for space in mnt net; do
  [ "$(readlink "/proc/self/ns/$space")" != "$(readlink "/proc/$PPID/ns/$space")" ] || { echo "$0 needs its own $space namespace" >&2; exit 1; }
done
cd "$work"
# The engine must not find the containerd or the locks of this machine's own.
mount -t tmpfs -o mode=755 run /run
echo '{}' >daemon.json
engine=(dockerd --data-root "$work/data" --host "unix://$work/socket" --config-file daemon.json --live-restore
  --bridge none --iptables=false --ip6tables=false --ip-forward=false)
case $kind in
  containerd)
    root=${QUORATE_DOCKER_ROOT:-${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/site/host}
    mkdir bin
    ln -s "$root"/usr/{sbin/dockerd,bin/containerd,bin/containerd-shim-runc-v2} bin/
    PATH=$work/bin:$PATH
    echo '{"features": {"containerd-snapshotter": true}}' >daemon.json
    ;;
  podman)
    unset CONTAINER_HOST
    export CONTAINERS_CONF=$work/containers.conf
    cat >"$CONTAINERS_CONF" <<SETTINGS
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
lock_type = "file"
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=32768:32768"]
SETTINGS
    engine=(podman --root "$work/data" system service --time=0 "unix://$work/socket")
    ;;
esac
while [ -d "$work" ]; do
  rm -f socket
  "${engine[@]}" >>log 2>&1 &
  echo $! >pid
  wait $! || sleep 1
done
