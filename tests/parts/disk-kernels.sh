#!/usr/bin/env bash
# The kernels of three releases of Debian with their drivers for disks, unpacked and not installed. Each gets a folder
# with `vmlinuz` and `modules`, in which the file `order` lists every module after those that it needs.
set -euo pipefail
folder="${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/disk-kernels"
mkdir -p "$folder"
exec 8>"$folder.lock"
flock 8
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

add_module() { # NAME: one that is built in has no file
  local file needed name="${1//-/_}"
  file=$(find unpacked -name "${name//_/[-_]}.ko*")
  [ -n "$file" ] && [ ! -e "kernel/modules/$name.ko" ] || return 0
  xzcat --force "$file" >"kernel/modules/$name.ko"
  for needed in $(sed -zn 's/^depends=//p' "kernel/modules/$name.ko" | tr ',\0' '  '); do add_module "$needed"; done
  echo "$name.ko" >>kernel/modules/order
}

for release in bookworm trixie bullseye; do
  [ ! -e "$folder/$release/modules/raid1.ko" ] || continue
  mkdir -p "$work/$release"/{lists/partial,none,kernel/modules}
  cd "$work/$release"
  # With lists of its own, apt leaves the host's packages alone.
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $release main" >sources.list
  : >status
  printf 'Dir::%s "%s";\n' Etc::SourceList "$PWD/sources.list" Etc::SourceParts "$PWD/none" State "$PWD" \
    State::status "$PWD/status" Cache "$PWD" >apt.conf
  export APT_CONFIG="$PWD/apt.conf"
  apt-get -qq -o APT::Sandbox::User=root update
  package=$(apt-cache depends linux-image-cloud-amd64 | awk '/Depends: linux-image/{print $2}')
  apt-get -qq -o APT::Sandbox::User=root download "$package"
  dpkg-deb --extract "$package"_*.deb unpacked
  cp unpacked/boot/vmlinuz-* kernel/vmlinuz
  for module in crc32c_generic virtio_pci virtio_blk virtio_scsi sd_mod nvme dm_mod dm_mirror dm_snapshot raid1 ext4 xfs; do
    add_module "$module"
  done
  rm -rf "${folder:?}/$release"
  mv kernel "$folder/$release"
done
