#!/usr/bin/env bash
# Runs the tests of the block trace in guests with Debian's kernels: on partitions of virtio, SCSI and NVMe disks and on
# LVM, each with ext4 and XFS.
#
#   tests/traced_guest.sh PROGRAM [RELEASE..]    PROGRAM has the tests of quorate-copies
#
# QUORATE_CASES is the number of drawn copies on each file system. With QUORATE_RAID=1, the file systems lie on RAID 1
# and on LVM above it instead.
set -euo pipefail
kernels="${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/disk-kernels"
program=$(realpath "$1")
mirror=$(realpath "$(dirname "$0")/guest_mirror.sh")
shift
[ $# -gt 0 ] || set -- bullseye bookworm trixie
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

mkdir -p root/{bin,dev,proc,sys,tmp,mnt,run,etc/lvm}
cp "$(command -v busybox)" root/bin/
cp "$mirror" root/bin/mirror
strip -o tests "$program"
for tool in ./tests bash lvm mdadm mkfs.ext4 mkfs.xfs; do
  cp "$(command -v "$tool")" root/bin/
  ldd "root/bin/$tool" | grep -o '/[^ ]*' | xargs cp --parents --target-directory root
done
cp /etc/mke2fs.conf root/etc/
echo 'root:x:0:0:root:/tmp:/bin/sh' >root/etc/passwd
echo 'root:x:0:' >root/etc/group
echo 'activation { udev_sync = 0 udev_rules = 0 monitoring = 0 } global { use_lvmpolld = 0 }' >root/etc/lvm/lvm.conf
cat >root/init <<'INIT'
#!/bin/bash
set -euo pipefail
trap 'poweroff -f' EXIT
export PATH=/bin QUORATE_DISK=/mnt
busybox mount -t proc proc /proc
busybox --install -s /bin
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
for module in $(cat /modules/order); do insmod "/modules/$module"; done
# No two members of an array begin at the same sector.
start=0
for disk in vda vdb sda nvme0n1; do
  until [ -e "/dev/$disk" ]; do sleep 0.1; done
  start=$((start + 2048))
  printf 'n\np\n1\n%s\n\nw\n' "$start" | fdisk -u "/dev/$disk" >/dev/null 2>&1
done

run_tests() { # FILTER: fails also if no test has such a name
  tests --include-ignored --nocapture --quiet --test-threads 1 "tracking::tests::$1" 2>&1 | tee /tmp/said | grep .
  grep -q 'ok\. [1-9]' /tmp/said
  QUORATE_SEED=$((QUORATE_SEED + 1))
}

test_device() { # DEVICE FILTER..: the further tests run on ext4
  echo "== Linux $(uname -r), $1"
  mkfs.xfs -q -f -m reflink=1 "$1"
  mount -t xfs "$1" /mnt
  run_tests "${drawn:-drawn::traced_copies_on_xfs}"
  umount /mnt
  mkfs.ext4 -q -F -b 4096 -O has_journal "$1"
  mount -t ext4 -o discard "$1" /mnt
  for filter in "${drawn:-drawn::traced_copies_on_ext4}" "${@:2}"; do run_tests "$filter"; done
  umount /mnt
}

create_mirror() { # METADATA MEMBER MEMBER: with the fine bitmap, a member that returns has little to recover
  export MDADM_NO_UDEV=1 QUORATE_MEMBERS="$2,$3"
  mdadm --create /dev/md0 --quiet --run --level 1 --raid-devices 2 --metadata "$1" --assume-clean \
    --bitmap internal --bitmap-chunk 256K "/dev/$2" "/dev/$3"
  echo 200000 >/sys/block/md0/md/sync_speed_min
}

if [ "$QUORATE_RAID" = 1 ]; then
  drawn=mirrors::drawn
  create_mirror 1.0 vda1 sda1
  test_device /dev/md0 faults::a_dropped_event
  mdadm --quiet --stop /dev/md0
  create_mirror 1.2 vdb1 nvme0n1p1
  lvm vgcreate --physicalextentsize 2m test /dev/md0
  lvm lvcreate --extents 156 --name state test "/dev/md0$(for first in $(seq 0 14 154); do printf ":$first+13"; done)"
  test_device /dev/test/state mirrors::each
  echo 'ALL PASSED'
  exit
fi

# The segments of the volume are short and have gaps between them, so that files span several of them.
lvm vgcreate --physicalextentsize 2m test /dev/vda1 /dev/vdb1
lvm pvchange --addtag first /dev/vda1
lvm lvcreate --extents 156 --name state test "/dev/vda1$(for first in $(seq 0 5 190); do printf ":$first+4"; done)"
test_device /dev/test/state faults:: volumes::
lvm vgremove --yes test
for device in /dev/vda1 /dev/sda1 /dev/nvme0n1p1; do test_device "$device" faults::a_dropped_event; done
echo 'ALL PASSED'
INIT
chmod +x root/init

for release; do
  rm -rf root/modules ./*.disk
  cp -r "$kernels/$release/modules" root/
  (cd root && find . | cpio -o -H newc --quiet -R 0:0) >initrd
  drives=()
  for name in first second scsi nvme; do
    truncate -s 400M "$name.disk"
    drives+=(-drive "id=$name,file=$name.disk,if=none,format=raw,cache=unsafe,discard=unmap")
  done
  settings="QUORATE_CASES=${QUORATE_CASES:-4} QUORATE_SEED=${QUORATE_SEED:-1} QUORATE_RAID=${QUORATE_RAID:-0}"
  # One thread emulates both processors, because a kernel that patches its own code can hang otherwise.
  # The processor has instructions for AES, without which the hashes of pages take most of the time.
  timeout --foreground 2h qemu-system-x86_64 -accel tcg,thread=single -cpu Westmere -smp 2 -m 768 \
    -nodefaults -nographic -no-reboot -serial stdio -kernel "$kernels/$release/vmlinuz" -initrd initrd \
    -append "console=ttyS0 quiet loglevel=1 panic=1 no_timer_check mitigations=off $settings" "${drives[@]}" \
    -device virtio-blk,drive=first -device virtio-blk,drive=second -device virtio-scsi -device scsi-hd,drive=scsi \
    -device nvme,drive=nvme,serial=test,logical_block_size=4096,physical_block_size=4096 </dev/null | tee console
  grep -q 'ALL PASSED' console
done
