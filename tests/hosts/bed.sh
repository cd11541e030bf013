#!/usr/bin/env bash
# The bed has the hosts 1, 2 and 3, named n1 and so on: Debian 12 with systemd and Quorate's package, and no cluster yet.
# They have two networks, mgmt (10.61.1.N) and data (10.61.2.N), reach nothing else, and share /run/host/shared.
#
#   bed on HOST [COMMAND..]           runs a command or a shell as root, as in `bed on 1 systemctl reboot`
#   bed equip docker|podman           starts that engine on all hosts, with the image localhost/busybox
#   bed equip libvirt                 starts libvirt on all hosts, with a tiny guest in /srv/guest
#   bed cut mgmt|data [HOST..]        drops the packets of that network, at all hosts unless some are named
#   bed heal                          ends all cuts
#   bed power off|on HOST             cuts the power, or boots the host anew
#   bed down                          removes the bed
set -euo pipefail
shared=$(dirname "$(realpath "$0")")
id=$(basename "${shared%/*}")
tree=$(findmnt -n -f -t cgroup2 -o TARGET)
tests=$shared/tests

usage() { sed -n '2,/^set /s/^# \{0,1\}//p' "$0"; }
fail() { echo "bed: $*" >&2; exit 2; }

on() { # HOST COMMAND..
  local init
  { read -r init <"$tree/$id-n$1/init.scope/cgroup.procs"; } 2>/dev/null || fail "host $1 is not on"
  # A process id can be reused, so the command checks where it has arrived.
  # shellcheck disable=SC2016 # The inner shell expands these.
  env -i PATH=/usr/sbin:/usr/bin HOME=/root LANG=C.UTF-8 TERM="${TERM:-dumb}" nsenter -t "$init" -p -m -u -i -n -C \
    sh -c 'read -r id </run/host/id && [ "$id" = "$0" ] && exec "$@"' "$id-n$1" "${@:2}"
}

equip_network() { # HOST
  on "$1" sh -e <<HOST
mkdir -p /etc/systemd/system/test-network.service.d
cat >/etc/systemd/system/test-network.service.d/data.conf <<UNIT
[Service]
ExecStart=ip address add 10.61.2.$1/24 dev data
ExecStart=ip link set data up
UNIT
systemctl daemon-reload
ip address replace 10.61.2.$1/24 dev data
ip link set data up
HOST
}

import_busybox() { # HOST ENGINE
  on "$1" sh -e <<HOST
cd "\$(mktemp -d)"
mkdir bin tmp
cp /bin/busybox bin/
chroot . /bin/busybox --install -s /bin
tar -c bin tmp | $2 import - localhost/busybox
HOST
}

equip_docker() { # HOST
  on "$1" sh -s 10.61.1.1:5000 10.61.2.1:5000 <"$tests/hosts/shop/engine.sh"
  import_busybox "$1" docker
}

equip_podman() { # HOST
  tar -C /etc -c containers | on "$1" tar -C /etc -x
  # The host's root is an overlay, which cannot hold the engine's own overlays, and the host may not raise limits.
  on "$1" sh -e <<HOST
ln -sf /usr/sbin/iptables-nft /etc/alternatives/iptables
ln -sf /usr/sbin/ip6tables-nft /etc/alternatives/ip6tables
cat >/etc/containers/storage.conf <<SETTINGS
[storage]
driver = "overlay"
runroot = "/run/containers/storage"
graphroot = "/run/host/shared/podman-n$1"
SETTINGS
cat >/etc/containers/containers.conf <<SETTINGS
[engine]
runtime = "runc"
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=32768:32768"]
pids_limit = 0
SETTINGS
systemctl --quiet enable --now podman.socket
HOST
  import_busybox "$1" podman
}

equip_libvirt() { # HOST
  on "$1" env QUORATE_TEST_NO_GROUPS=1 bash -s /etc/libvirt <"$tests/parts/machine-settings.sh"
  on "$1" sh -e <<'HOST'
groupadd --force --system libvirt
id libvirt-qemu >/dev/null 2>&1 || useradd --system --user-group libvirt-qemu
mkdir -p /srv/guest /var/lib/libvirt /var/log/libvirt /var/cache/libvirt
truncate -s 1M /srv/guest/disk.img
systemctl --quiet enable --now libvirtd
virsh -c qemu:///system version
HOST
  tar -C "$("$tests/parts/machine-parts.sh")" -c vmlinuz initrd.gz | on "$1" tar -C /srv/guest -x
}

await_removal() { # PATH
  until [ ! -e "$1" ]; do
    [ $SECONDS -lt 300 ] || fail "the test that holds the bed does not answer"
    sleep 0.2
  done
}

case "${1:-} ${2:-}" in
  "on "[123])
    [ $# -gt 2 ] || set -- "$@" bash
    on "${@:2}"
    ;;
  "equip network" | "equip docker" | "equip podman" | "equip libvirt")
    for host in 1 2 3; do "equip_$2" "$host"; done
    ;;
  "cut mgmt" | "cut data")
    [ $# -gt 2 ] || set -- "$@" 1 2 3
    for host in "${@:3}"; do
      on "$host" nft -f - <<RULES
table inet bed {
  chain arriving { type filter hook prerouting priority -400; iifname "$2" drop; }
  chain leaving { type filter hook postrouting priority 400; oifname "$2" drop; }
}
RULES
    done
    ;;
  "heal ")
    for host in 1 2 3; do (on "$host" nft 'add table inet bed; delete table inet bed') || true; done
    ;;
  "power off" | "power on")
    [[ ${3:-} = [123] ]] || fail "name the host 1, 2 or 3"
    touch "$shared/requests/$2-$3"
    await_removal "$shared/requests/$2-$3"
    ;;
  "down ")
    touch "$shared/requests/down"
    await_removal "$shared"
    ;;
  "help ") usage ;;
  *) usage >&2 && exit 2 ;;
esac
