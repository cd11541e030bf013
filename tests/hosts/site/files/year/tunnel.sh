#!/bin/sh
# Gives a host the address 10.8.0.N on a tunnel that systemd stops at a shutdown: tunnel.sh N
# The unit has the name and the ordering of WireGuard's. The link is a VXLAN, because many test machines lack WireGuard.
set -eu
cat >/etc/systemd/system/wg-quick@.service <<UNIT
[Unit]
After=network-online.target nss-lookup.target
Wants=network-online.target nss-lookup.target

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip link add %i address 02:00:00:00:00:0$1 type vxlan id 1 dstport 51820 dev eth1
$(for peer in 1 2 3; do [ "$peer" = "$1" ] || echo "ExecStart=bridge fdb append 00:00:00:00:00:00 dev %i dst 10.61.2.$peer"; done)
ExecStart=ip address add 10.8.0.$1/24 dev %i
ExecStart=ip link set %i up
ExecStop=ip link delete %i

[Install]
WantedBy=multi-user.target
UNIT
ufw allow 51820/udp
ufw allow in on wg0
systemctl enable --now wg-quick@wg0
