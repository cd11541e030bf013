#!/usr/bin/env bash
# A kernel and an initial file system for virtual machines that tests start: prints their folder. The guest says on its
# serial console that it is up and then counts; it powers off when its power button is pressed, unless its kernel was
# told `deaf`, and after a second where it was told `brief`. Told `writes`, it keeps its count on its disk, and runs the
# lines that are typed on its console. Made once in a cache; Debian's archive is needed.
set -euo pipefail
folder="${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/machines"
[ -e "$folder/.has-disks" ] && { echo "$folder"; exit 0; }
mkdir -p "$folder/cache"
exec 8>"$folder.lock"
flock 8
[ -e "$folder/.has-disks" ] && { echo "$folder"; exit 0; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
package=$(apt-cache depends linux-image-cloud-amd64 | awk '/Depends/{print $2; exit}')
(cd "$work" && apt-get -o APT::Sandbox::User=root download "$package" >&2 && dpkg-deb -x "$package"_*.deb unpacked)
cp "$work"/unpacked/boot/vmlinuz-* "$folder/vmlinuz"
root=$work/root
mkdir -p "$root"/{bin,dev,proc,sys,mnt,modules,disk-modules}
cp /bin/busybox "$root/bin/"
for tool in sh mount sleep echo cat poweroff head insmod grep ls dd; do ln -s busybox "$root/bin/$tool"; done
# What the kernel has not built in of the power button and its events.
find "$work/unpacked" \( -name button.ko -o -name evdev.ko \) -exec cp {} "$root/modules/" \;
# The drivers of its disks, numbered so that each is loaded after those that it needs.
number=10
for module in virtio_ring virtio virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci virtio_blk cdrom isofs; do
  find "$work/unpacked" -name "$module.ko" -exec cp {} "$root/disk-modules/$((number++)).ko" \;
done
cat >"$root/init" <<'I'
#!/bin/sh
mount -t proc p /proc
mount -t sysfs s /sys
mount -t devtmpfs d /dev
for module in /modules/*.ko; do [ -e "$module" ] && insmod "$module"; done
told() { grep -qw "$1" /proc/cmdline; }
echo "GUEST-UP $(cat /proc/cmdline)"
if ! told deaf; then
  for event in /dev/input/event*; do
    [ -e "$event" ] && (head -c 24 "$event" >/dev/null && echo POWER-BUTTON && poweroff -f) &
  done
fi
ls /dev/input 2>/dev/null
if told brief; then
  sleep 1
  poweroff -f
fi
n=0
writes=false
if told writes; then
  writes=true
  for module in /disk-modules/*.ko; do insmod "$module"; done
  n=$(head -c 20 /dev/vda | grep -o '^[0-9]*' | head -n 1)
  while read -r line; do echo "answer: $(sh -c "$line" 2>&1)"; done </dev/console &
  echo "found ${n:=0}"
fi
while :; do
  n=$((n + 1))
  if $writes; then echo "$n" | dd of=/dev/vda conv=sync,notrunc,fsync 2>/dev/null; fi
  echo "beat $n"
  sleep 0.2
done
I
chmod +x "$root/init"
(cd "$root" && find . | cpio -o -H newc --quiet -R 0:0 | gzip -1) >"$folder/initrd.gz"
chmod 755 "$folder"
chmod 644 "$folder/vmlinuz" "$folder/initrd.gz"
touch "$folder/.done" "$folder/.has-disks"
echo "$folder"
