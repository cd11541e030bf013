#!/usr/bin/env bash
# Turns a lab's switched segments into a provider's routed networks: network.sh router|host|client, in that one's namespace.
# Each case begins with a link that only a lab has, so it fails anywhere else.
set -euo pipefail

if [ "$1" != router ]; then
  ip -batch - <<'LINKS'
link set mgmt down
link set data down
link set mgmt name eth0
link set data name eth1 mtu 1450
link property add dev eth0 altname mgmt
link property add dev eth1 altname data
address flush dev eth0
address flush dev eth1
LINKS
  # A host gets its addresses at each boot.
  [ "$1" = host ] || ip -batch - <<'LINKS'
address add 10.61.1.4/32 dev eth0
address add 10.61.2.4/32 dev eth1
link set eth0 up
link set eth1 up
route add default via 10.61.1.254 dev eth0 onlink
route add 10.61.2.0/24 via 10.61.2.254 dev eth1 onlink
LINKS
  exit
fi

ip link delete br0
ip link delete br1
sysctl -qew net.ipv4.ip_forward=1 net.ipv4.conf.{all,default}.rp_filter=0 net.bridge.bridge-nf-call-iptables=0
{
  echo "address add 10.61.1.254/32 dev lo"
  echo "address add 10.61.2.254/32 dev lo"
  names=(public private)
  for number in 1 2 3 4; do
    for segment in 0 1; do
      # Each port has a bridge of its own, which keeps its routes while the cable is pulled.
      port=${names[segment]}$number
      echo "link add $port up type bridge forward_delay 0"
      echo "link set p$((number - 1))s$segment master $port"
      echo "route add 10.61.$((segment + 1)).$number dev $port"
    done
  done
  # provider.py delays the packets that carry the mark.
  echo "tuntap add far mode tun"
  echo "link set far txqueuelen 10000 up"
  echo "route add default dev far table 100"
  echo "rule add fwmark 1 lookup 100"
} | ip -batch -

nft -f - <<'RULES'
table ip provider {
  chain forged {
    type filter hook prerouting priority -300
    iifname "p*" fib saddr . iif oif missing drop
  }
  chain distance {
    type filter hook prerouting priority -150
  }
  chain firewall {
    type filter hook forward priority 0
    iifname "public*" oifname != "public*" drop
    iifname != "public*" oifname "public*" drop
    oifname { public1, public2, public3 } tcp flags & (syn | ack) == syn tcp dport != { 80, 443, 8000-8999 } drop
    oifname { public1, public2, public3 } ip protocol udp drop
  }
  # Nobody is told that a host is dead.
  chain silence {
    type filter hook output priority 0
    icmp type destination-unreachable icmp code host-unreachable drop
  }
  chain cuts {
    type filter hook postrouting priority 0
  }
}
RULES
