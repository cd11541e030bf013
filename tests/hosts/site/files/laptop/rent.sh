#!/usr/bin/env bash
# Runs on a host, in the shared folder: rent.sh NAME
# It leaves the host as a provider delivers it: with sshd and an account, and without Quorate.
set -euo pipefail
hostname "$1"
echo "$1" >/etc/hostname
install -D -m 644 daemon.json /etc/docker/daemon.json
./prepare-host.sh
dpkg --purge quorate
DEBIAN_FRONTEND=noninteractive dpkg -i site-laptop/*.deb
# The host has Debian's packages already, so the guides' lines for apt work without an archive.
: >/etc/apt/sources.list
useradd --create-home --shell /bin/bash ann
echo 'ann ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ann
install -d -o ann -m 700 /home/ann/.ssh
install -o ann -m 600 /dev/null /home/ann/.ssh/authorized_keys
systemctl enable --now ssh
