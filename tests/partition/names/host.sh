#!/usr/bin/env bash
# Holds a mount namespace in which /etc, /run and the engines' folders are a lab host's own: host.sh FOLDER
set -euo pipefail
[ $# = 2 ] || exec unshare --mount --propagation private "$0" "$1" inside
mkdir -p "$1"
mount -t tmpfs own "$1"
mkdir "$1"/{upper,work}
mount -t overlay etc -o "lowerdir=/etc,upperdir=$1/upper,workdir=$1/work" /etc
# An engine creates its folder at its first start, and all hosts would then share that.
for folder in /run /var/lib/{docker,containers,cni}; do
  mount --mkdir -t tmpfs -o mode=755 own "$folder"
done
echo '127.0.0.1 localhost' >/etc/hosts
rm -f /etc/resolv.conf
touch /etc/resolv.conf
exec sleep infinity
