#!/bin/sh
# Gives a test host a Docker engine of its own, from the packages of this machine: engine.sh REGISTRY..
set -eu
groupadd --system docker
for program in iptables ip6tables; do
  ln -sf "/usr/sbin/$program-nft" "/etc/alternatives/$program"
done
mkdir -p /etc/docker /etc/default /etc/systemd/system/containerd.service.d /etc/systemd/system/docker.service.d
: >/etc/default/docker
# The host's root is an overlay, which cannot hold the engine's own overlays.
cat >/etc/docker/daemon.json <<JSON
{"data-root": "/run/host/shared/docker-$(cat /etc/hostname)", "insecure-registries": ["$1", "$2"]}
JSON
# A test host may neither load modules nor raise limits.
for unit in containerd docker; do
  cat >"/etc/systemd/system/$unit.service.d/test.conf" <<UNIT
[Service]
ExecStartPre=
LimitNOFILE=$(prlimit --nofile --output HARD --noheadings | tr -d ' ')
OOMScoreAdjust=0
UNIT
done
systemctl daemon-reload
systemctl --quiet enable --now containerd docker
