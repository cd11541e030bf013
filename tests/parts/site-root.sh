#!/usr/bin/env bash
# Builds what the site in tests/hosts is made of, once, and prints its folder. It needs root, mmdebstrap and Debian's archive.
#   host/    Debian 13 with the packages that the guides install
#   images/  the files of container images, because the site reaches no registry
# The only image is busybox. `site-root.sh blog` adds WordPress and MariaDB, which only long tests need.
set -euo pipefail
folder="${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/site"
mkdir -p "$(dirname "$folder")"
exec 8>"$folder.lock"
flock 8

make_root() { # ROOT PACKAGE..
  local archive
  # shellcheck disable=SC2016 # apt-get expands these.
  archive=$(apt-get indextargets --format '$(CODENAME) $(REPO_URI)' | awk '$1 !~ /-/ && !seen++ {print $2}')
  rm -rf "$1"
  mmdebstrap --quiet --variant=minbase --skip=cleanup/apt/lists --dpkgopt=force-unsafe-io trixie "$1" "$archive"
  printf '#!/bin/sh\nexit 101\n' >"$1/usr/sbin/policy-rc.d"
  chmod +x "$1/usr/sbin/policy-rc.d"
  cp /etc/hosts /etc/resolv.conf "$1/etc/"
  # shellcheck disable=SC2016 # The inner shell expands these.
  DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 TMPDIR=/tmp unshare --mount --pid --fork sh -ec \
    'mount -t proc proc "$0/proc"; chroot "$0" apt-get install -y -qq --no-install-recommends "$@"' "$@"
}

# Each image gets only its own files and their libraries, because every run loads it into three engines.
pack_image() { # ROOT NAME PATTERN..
  chroot "$1" bash -euo pipefail -s "${@:3}" <<'IMAGE'
mkdir -p /image/{usr/{bin,lib,lib64},etc,tmp}
chmod 1777 /image/tmp
ln -s usr/{bin,lib,lib64} /image/
cp /etc/{passwd,group} /image/etc/
{
  find -L /usr/bin/busybox $@ -type f
  { find -L /usr/bin/busybox $@ -type f \( -perm -100 -o -name '*.so' \) -exec ldd {} + 2>/dev/null || true; } |
    sed -n 's|^\t[^/]*\(/[^ ]*\) .*|\1|p'
} | sort -u | xargs -d '\n' cp --parents --dereference --target-directory /image
chroot /image /usr/bin/busybox --install -s /usr/bin
tar -C /image -cf /image.tar .
rm -r /image
IMAGE
  mv "$1/image.tar" "$folder/images/$2.tar"
}

make_host() {
  local host=$folder/host unit units=$folder/host/etc/systemd/system
  rm -rf "$folder"
  mkdir -p "$folder/images"
  make_root "$host" systemd systemd-sysv dbus procps iproute2 iputils-ping nftables sudo curl jq less ca-certificates \
    busybox-static docker.io docker-cli docker-compose postgresql caddy restic ufw python3-psycopg2
  rm -rf "$host"/var/cache/apt/archives/*.deb "$host"/var/lib/apt/lists/*
  echo '127.0.0.1 localhost' >"$host/etc/hosts"
  : >"$host/etc/resolv.conf"
  : >"$host/etc/machine-id"
  rm -rf "$units"/{multi-user,sockets,timers}.target.wants
  # These wait for devices that a namespace does not have.
  for unit in getty.target console-getty.service systemd-logind.service sys-kernel-debug.mount sys-kernel-tracing.mount \
    dev-hugepages.mount dev-mqueue.mount systemd-firstboot.service; do
    ln -sf /dev/null "$units/$unit"
  done
  ln -sf /lib/systemd/system/multi-user.target "$units/default.target"
  pack_image "$host" busybox
  touch "$folder/.done"
}

make_blog() {
  local apps=$folder/apps
  make_root "$apps" busybox-static wordpress wordpress-theme-twentytwentyfive php-cli php-mysql mariadb-server
  pack_image "$apps" mariadb /usr/sbin/mariadbd /usr/bin/{mariadb-install-db,my_print_defaults,resolveip} /usr/share/mariadb
  rm -f "$apps"/usr/share/wordpress/{wp-config.php,.htaccess}
  chroot "$apps" cp -rLn /var/lib/wordpress/wp-content/themes /usr/share/wordpress/wp-content/
  pack_image "$apps" wordpress /usr/bin/php '/usr/lib/php/2*' '/etc/php/*/cli' \
    /usr/share/{wordpress,zoneinfo/{UTC,Etc,Europe,tzdata.zi}}
  rm -rf "$apps"
}

[ -e "$folder/.done" ] || make_host >&2
[ "${1:-}" != blog ] || [ -e "$folder/images/wordpress.tar" ] || make_blog >&2
echo "$folder"
