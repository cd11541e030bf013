#!/usr/bin/env bash
# Builds what the site in tests/hosts is made of, once, and prints its folder. It needs root, mmdebstrap and Debian's archive.
#   host/    Debian 13 with the packages that the guides install
#   images/  the files of three container images, because the site reaches no registry
set -euo pipefail
folder="${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/site"
mkdir -p "$(dirname "$folder")"
exec 8>"$folder.lock"
flock 8
[ -e "$folder/.done" ] && { echo "$folder"; exit 0; }
rm -rf "$folder"
mkdir -p "$folder"
host=$folder/host apps=$folder/apps

install_in() { # ROOT PACKAGE..
  # shellcheck disable=SC2016 # The inner shell expands these.
  DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 TMPDIR=/tmp unshare --mount --pid --fork sh -ec \
    'mount -t proc proc "$0/proc"; chroot "$0" apt-get install -y -qq --no-install-recommends "$@"' "$@" >&2
}

# shellcheck disable=SC2016 # apt-get expands these.
archive=$(apt-get indextargets --format '$(CODENAME) $(REPO_URI)' | awk '$1 !~ /-/ && !seen++ {print $2}')
mmdebstrap --quiet --variant=minbase --skip=cleanup/apt/lists --dpkgopt=force-unsafe-io trixie "$host" "$archive" >&2
printf '#!/bin/sh\nexit 101\n' >"$host/usr/sbin/policy-rc.d"
chmod +x "$host/usr/sbin/policy-rc.d"
cp /etc/hosts /etc/resolv.conf "$host/etc/"
cp -a "$host" "$apps"

install_in "$host" systemd systemd-sysv dbus procps iproute2 iputils-ping nftables sudo curl jq less ca-certificates \
  busybox-static docker.io docker-cli docker-compose postgresql caddy restic ufw python3-psycopg2
rm -rf "$host"/var/cache/apt/archives/*.deb "$host"/var/lib/apt/lists/*
echo '127.0.0.1 localhost' >"$host/etc/hosts"
: >"$host/etc/resolv.conf"
: >"$host/etc/machine-id"
units=$host/etc/systemd/system
rm -rf "$units"/{multi-user,sockets,timers}.target.wants
# These wait for devices that a namespace does not have.
for unit in getty.target console-getty.service systemd-logind.service sys-kernel-debug.mount sys-kernel-tracing.mount \
  dev-hugepages.mount dev-mqueue.mount systemd-firstboot.service; do
  ln -sf /dev/null "$units/$unit"
done
ln -sf /lib/systemd/system/multi-user.target "$units/default.target"

install_in "$apps" busybox-static wordpress wordpress-theme-twentytwentyfive php-cli php-mysql mariadb-server
# Each image gets only its own files and their libraries, because every run loads it into three engines.
chroot "$apps" bash -euo pipefail >&2 <<'IMAGES'
pack() { # NAME PATH..
  local root=/images/$1
  shift
  mkdir -p "$root"/{usr/{bin,lib,lib64},etc,tmp}
  chmod 1777 "$root/tmp"
  ln -s usr/{bin,lib,lib64} "$root/"
  cp /etc/{passwd,group} "$root/etc/"
  {
    find -L /usr/bin/busybox "$@" -type f
    { find -L /usr/bin/busybox "$@" -type f \( -perm -100 -o -name '*.so' \) -exec ldd {} + 2>/dev/null || true; } |
      sed -n 's|^\t[^/]*\(/[^ ]*\) .*|\1|p'
  } | sort -u | xargs -d '\n' cp --parents --dereference --target-directory "$root"
  chroot "$root" /usr/bin/busybox --install -s /usr/bin
  tar -C "$root" -cf "$root.tar" .
  rm -r "$root"
}
pack busybox
pack mariadb /usr/sbin/mariadbd /usr/bin/{mariadb-install-db,my_print_defaults,resolveip} /usr/share/mariadb
rm -f /usr/share/wordpress/{wp-config.php,.htaccess}
cp -rLn /var/lib/wordpress/wp-content/themes /usr/share/wordpress/wp-content/
pack wordpress /usr/bin/php /usr/lib/php/2* /etc/php/*/cli /usr/share/{wordpress,zoneinfo/{UTC,Etc,Europe,tzdata.zi}}
IMAGES
mv "$apps/images" "$folder/"
rm -rf "$apps"
touch "$folder/.done"
echo "$folder"
