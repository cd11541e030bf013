#!/usr/bin/env bash
# A small Debian with systemd as its init, for tests that need a host of their own with units: prints its folder.
# Made once in a cache; root, mmdebstrap and Debian's archive are needed.
set -euo pipefail
folder="${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/unit-root"
is_built() { [ -e "$folder/.done" ] && [ -x "$folder/usr/sbin/nft" ]; }
is_built && { echo "$folder"; exit 0; }
mkdir -p "$(dirname "$folder")"
exec 8>"$folder.lock"
flock 8
is_built && { echo "$folder"; exit 0; }
rm -rf "$folder"
# The archive that this machine's apt is set up with.
# shellcheck disable=SC2016 # apt-get expands these.
archive=$(apt-get indextargets --format '$(CODENAME) $(REPO_URI)' | awk '$1 == "bookworm" {print $2; exit}')
mmdebstrap --quiet --variant=minbase --hook-dir=/usr/share/mmdebstrap/hooks/merged-usr \
  --include=systemd,systemd-sysv,dbus,procps,nftables bookworm "$folder" "$archive" >&2
: >"$folder/etc/machine-id"
# What no test needs, and what waits for devices that a namespace has not.
for unit in systemd-timesyncd.service systemd-udevd.service systemd-udev-trigger.service getty.target \
  console-getty.service apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer e2scrub_reap.service \
  fstrim.timer dpkg-db-backup.timer systemd-logind.service sys-kernel-debug.mount sys-kernel-tracing.mount \
  dev-hugepages.mount dev-mqueue.mount systemd-firstboot.service; do
  ln -sf /dev/null "$folder/etc/systemd/system/$unit"
done
ln -sf /lib/systemd/system/multi-user.target "$folder/etc/systemd/system/default.target"
touch "$folder/.done"
echo "$folder"
