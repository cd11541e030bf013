#!/usr/bin/env bash
# Makes a lab's switch a router behind which the host 10.61.1.N is known as 10.61.9.N, and reaches no other host directly.
set -euo pipefail
for at in 0 1 2; do bridge link set dev "p${at}s0" isolated on; done
ip address add 10.61.1.254/24 dev br0
sysctl -qe net.ipv4.ip_forward=1 net.ipv4.conf.{all,br0}.send_redirects=0 net.bridge.bridge-nf-call-iptables=0
nft 'table ip router {
  chain inward { type nat hook prerouting priority -100; }
  chain outward { type nat hook postrouting priority 100; }
}'
for number in 1 2 3; do
  # Like many routers, it does not lead a host back to itself.
  nft "add rule ip router inward ip saddr != 10.61.1.$number ip daddr 10.61.9.$number dnat to 10.61.1.$number"
  nft "add rule ip router outward ip saddr 10.61.1.$number snat to 10.61.9.$number"
done
