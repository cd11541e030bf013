#!/bin/sh
# The program behind `attach: hetzner`. It is called with probe, check or attach, and reads the API token from its standard input.
set -eu
fail() { echo "$*" >&2; exit 2; }

command -v hcloud >/dev/null || fail "hcloud is not installed; run: apt install hcloud-cli"
HCLOUD_TOKEN=$(tr -cd '[:graph:]')
# Without a token, hcloud would use whichever project root has logged in to.
[ -n "$HCLOUD_TOKEN" ] || fail "the secret with the API token is empty"
export HCLOUD_TOKEN

# Prints the rows that have one of these addresses. For IPv6, Hetzner lists the /64.
find_rows() { # ADDRESSES
  ADDRESSES=$1 awk '
    function network(address, groups) {
      sub("/.*", "", address)
      if (address !~ /:/) return address
      sub("::.*", ":0:0:0", address)
      split(address, groups, ":")
      return groups[1] ":" groups[2] ":" groups[3] ":" groups[4]
    }
    BEGIN { count = split(ENVIRON["ADDRESSES"], all); for (at = 1; at <= count; at++) wanted[network(all[at])] }
    { for (at = 3; at <= NF; at++) if (network($at) in wanted) { print $1, $2; next } }'
}

listed=$(hcloud floating-ip list -o noheader -o columns=id,server,ip)
floating=$(echo "$listed" | find_rows "$QUORATE_ADDRESS")
[ -n "$floating" ] || fail "the token's project has no floating IP $QUORATE_ADDRESS"

listed=$(hcloud server list -o noheader -o columns=id,name,ipv4,ipv6)
server=$(echo "$listed" | find_rows "$(ip -o address show scope global | awk '{print $4}')")
[ -n "$server" ] || fail "no server in the token's project has an address of this host"

case $1 in
  probe) ;;
  check) [ "${floating#* }" = "${server#* }" ] ;;
  attach) hcloud floating-ip assign "${floating%% *}" "${server%% *}" ;;
  *) fail "call this with probe, check or attach" ;;
esac
