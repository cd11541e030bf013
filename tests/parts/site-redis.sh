#!/usr/bin/env bash
# Downloads the packages that give a host of the site Redis, once, and prints their folder. It needs root and Debian's archive.
# They are no part of site-root.sh, because only `tests/long.sh site year` uses them.
set -euo pipefail
site=$("$(dirname "$0")/site-root.sh")
folder=$site-redis
exec 8>"$folder.lock"
flock 8
[ -e "$folder/.done" ] && { echo "$folder"; exit 0; }
rm -rf "$folder"
mkdir -p "$folder/scratch"

# apt writes to an overlay, because a site may be running from the hosts' root.
LC_ALL=C.UTF-8 TMPDIR=/tmp unshare --mount bash -eu -s "$site/host" "$folder" >&2 <<'DOWNLOAD'
mount -t tmpfs scratch "$2/scratch"
cd "$2/scratch"
mkdir upper work root
mount -t overlay -o "lowerdir=$1,upperdir=upper,workdir=work" overlay root
cp /etc/hosts /etc/resolv.conf root/etc/
chroot root sh -ec 'apt-get update -qq; apt-get install -y -qq --no-install-recommends --download-only redis-server' </dev/null
cp root/var/cache/apt/archives/*.deb "$2/"
DOWNLOAD
rmdir "$folder/scratch"
touch "$folder/.done"
echo "$folder"
