#!/usr/bin/env bash
# Debian's sshd, unpacked and not installed, so that the host gets no keys, no account and no service: prints its path.
set -euo pipefail
folder="${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/sshd"
mkdir -p "$folder"
exec 8>"$folder.lock"
flock 8
if [ ! -x "$folder/usr/sbin/sshd" ]; then
  cd "$folder"
  apt-get -o APT::Sandbox::User=root download openssh-server >&2
  dpkg-deb -x openssh-server_*.deb .
  rm openssh-server_*.deb
fi
echo "$folder/usr/sbin/sshd"
