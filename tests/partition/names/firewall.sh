#!/usr/bin/env bash
# The firewall of a host of host.sh, which admits only the other hosts: firewall.sh start|check|reload ufw|firewalld
set -euo pipefail
[ "$(findmnt -n -o SOURCE /etc)" = etc ]
case "$1 $2" in
  'start ufw')
    sed -i 's/^IPT_SYSCTL=.*//' /etc/default/ufw
    ufw logging off
    ufw allow from 10.61.0.0/16
    ufw allow from fd61::/64
    ufw route allow from 10.61.0.0/16
    ufw --force enable
    ;;
  'check ufw') ufw status | grep 'Status: active' ;;
  'reload ufw') ufw reload && ufw disable && ufw --force enable ;;
  'start firewalld')
    part=${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/firewalld
    mount -t overlay programs -o "lowerdir=$part/usr:/usr" /usr
    cp -r "$part/etc/firewalld" /etc/
    # The package does this when it is installed.
    policy=polkit-1/actions/org.fedoraproject.FirewallD1
    mount -t tmpfs own /usr/share/polkit-1/actions
    cp "$part/usr/share/$policy.server.policy.choice" "/usr/share/$policy.policy"
    mkdir /run/dbus
    dbus-daemon --system --fork
    setsid firewalld --nofork --log-target console &>/run/firewalld.log &
    timeout 60 sh -c 'until firewall-cmd --state; do sleep 0.2; done' &>/dev/null || { cat /run/firewalld.log >&2; exit 1; }
    firewall-cmd --permanent --zone trusted --add-source 10.61.0.0/16
    firewall-cmd --reload
    ;;
  'check firewalld') nft list chain inet firewalld filter_INPUT | grep reject ;;
  'reload firewalld') firewall-cmd --reload ;;
  *) exit 2 ;;
esac >/dev/null
