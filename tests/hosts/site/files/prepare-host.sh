#!/usr/bin/env bash
# Runs on a new host, in the shared folder. It gives the host the site's names and authority, and starts Docker.
set -eu
{ cat hosts; echo "127.0.1.1 $(hostname)"; } >/etc/hosts
cat pebble.pem root.pem >>/etc/ssl/certs/ca-certificates.crt
# A test host may neither load modules nor raise limits.
for unit in containerd docker; do
  mkdir -p "/etc/systemd/system/$unit.service.d"
  printf '[Service]\nExecStartPre=\nLimitNOFILE=%s\nOOMScoreAdjust=0\n' "$(ulimit -Hn)" >"/etc/systemd/system/$unit.service.d/test.conf"
done
systemctl --quiet enable --now containerd docker
