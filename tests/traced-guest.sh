#!/usr/bin/env bash
# Runs the tests of traced copies in an emulated guest with Debian's kernel: on partitions of virtio and NVMe disks, and
# on a logical volume of two pieces on a SCSI disk.
#
#   tests/traced-guest.sh PROGRAM [COPIES]    PROGRAM holds the tests of quorate-copies; 40 copies on each disk
set -euo pipefail
program=$(realpath "${1:?name the program with the tests}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

package=$(apt-cache depends linux-image-cloud-amd64 | awk '/Depends/ && !found {found = $2} END {print found}')
apt-get -qq -o APT::Sandbox::User=root download "$package"
dpkg-deb -x ./*.deb kernel
mkdir -p guest/{bin,sbin,dev,proc,sys,tmp,run,mnt,etc/lvm,modules}
cp /bin/busybox guest/bin
strip -o guest/sbin/tests "$program"
for tool in mkfs.ext4 mkfs.xfs lvm sfdisk; do cp "$(command -v "$tool")" guest/sbin; done
ldd guest/sbin/* | grep -o '[[:space:]]/[^ ]*' | sort -u | xargs cp --parents -Ln -t guest /etc/mke2fs.conf 2>/dev/null
echo 'root:x:0:0::/:/bin/sh' >guest/etc/passwd
echo 'activation { udev_sync = 0 udev_rules = 0 monitoring = 0 }' >guest/etc/lvm/lvm.conf

add_module() { # NAME: after those that it depends on, unless it is built in
  local file other
  file=$(find kernel -name "${1//[-_]/[-_]}.ko*")
  if [ -z "$file" ] || [ -e "guest/modules/${1//-/_}" ]; then return; fi
  xz -dcf "$file" >"guest/modules/${1//-/_}"
  for other in $(sed -zn 's/^depends=//p' "guest/modules/${1//-/_}" | tr ',\0' '  '); do add_module "$other"; done
  echo "insmod /modules/${1//-/_}" >>guest/modules/load
}
for module in crc32c_generic virtio_pci virtio_blk virtio_scsi sd_mod nvme ext4 xfs dm_mirror dm_snapshot; do add_module "$module"; done

cat >guest/init <<'END'
#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
export PATH=/sbin:/bin QUORATE_DISK=/mnt
mount -t proc proc /proc && mount -t sysfs sysfs /sys && mount -t devtmpfs dev /dev
mount -t tracefs tracefs /sys/kernel/tracing
. /modules/load
for disk in vda nvme0n1 sda; do
  until [ -b /dev/$disk ]; do sleep 1; done
  echo 'start=10240' | sfdisk -q /dev/$disk
done
# The two pieces lie on the disk in reverse order.
lvm vgcreate -qq test /dev/sda1
lvm lvcreate -qq -l 2 -n state test /dev/sda1:100-101
lvm lvextend -qq -l +80 test/state /dev/sda1:0-79
check() {
  echo "Linux $(uname -r): $*"
  "$2" -q "$1" $3
  mount -t "${2#mkfs.}" "$1" /mnt
  tests --nocapture traced_copies_on_"${2#mkfs.}" tests::faults each_copy_gets
}
check /dev/vda1 mkfs.ext4 -b4096
umount /mnt
check /dev/nvme0n1p1 mkfs.xfs
umount /mnt
check /dev/mapper/test-state mkfs.xfs
export QUORATE_MOVE_VOLUME='lvm pvmove -i 1 --alloc anywhere /dev/sda1:0-101 /dev/sda1:110-200'
export QUORATE_SNAPSHOT_VOLUME='lvm lvcreate -s -l 10 test/state'
tests --ignored a_volume_is_followed
echo 'all passed'
poweroff -f
END
chmod +x guest/init
(cd guest && find . | cpio --quiet -o -H newc) >initrd

truncate -s 1G virtio nvme scsi
timeout 3600 qemu-system-x86_64 -accel tcg -m 1024 -nodefaults -display none -no-reboot -serial stdio \
  -kernel kernel/boot/vmlinuz-* -initrd initrd \
  -append "console=ttyS0 loglevel=1 panic=1 mitigations=off no_timer_check cryptomgr.notests QUORATE_CASES=${2:-40} QUORATE_SEED=${QUORATE_SEED:-1}" \
  -drive file=virtio,format=raw,cache=unsafe,if=virtio \
  -drive file=nvme,format=raw,cache=unsafe,if=none,id=nvme -device nvme,drive=nvme,serial=1 \
  -drive file=scsi,format=raw,cache=unsafe,if=none,id=scsi -device virtio-scsi -device scsi-hd,drive=scsi </dev/null | tee log
grep -q '^all passed' log
