#!/usr/bin/env bash
# The laptop of `tests/long.sh site laptop hold`. It has only Git, SSH and curl, and reaches the servers as n1, n2 and n3.
#
#   laptop.sh run LINE        types a line in the folder of the repository
#   laptop.sh folder          prints that folder, where you save your files
#   laptop.sh rent HOST       delivers the server 1, 2 or 3 with an empty disk; at first, only 1 is rented
#   laptop.sh lose HOST       cuts a server's power, and lets all names lead to another one
#   laptop.sh messages        prints the notifications that have arrived
#   laptop.sh last-release    replaces all servers with a cluster of the last release, which serves https://wiki.example
#   laptop.sh end             removes the site
set -euo pipefail
shared=$(realpath "$(dirname "$0")/..")
folder=${shared%/*}

fail() { echo "laptop.sh: $*" >&2; exit 2; }

case ${1:-help} in
  run)
    home=$folder/laptop pid=$(<"$shared/laptop.pid")
    # A process id can be reused, so the line enters only the network of the script that holds this site.
    grep -qsF "${folder##*/}/shared/laptop/main.py" "/proc/$pid/cmdline" || fail "the site is not held"
    exec nsenter -t "$pid" -n env -i -C "$folder/shop" HOME="$home" PATH="$home/bin" GIT_CONFIG_NOSYSTEM=1 \
      /bin/bash -c "${2:?name the line}"
    ;;
  folder) echo "$folder/shop" ;;
  end) echo end >"$shared/laptop-request" ;;
  rent | lose | messages | last-release)
    rm -f "$shared/laptop-answer"
    echo "$*" >"$shared/laptop-request"
    until [ -e "$shared/laptop-answer" ]; do
      [ "$SECONDS" -lt 900 ] || fail "the site does not respond"
      sleep 0.2
    done
    cat "$shared/laptop-answer"
    ! grep -q '^failed: ' "$shared/laptop-answer"
    ;;
  *) sed -n '2,/^set /s/^# \{0,1\}//p' "$0" ;;
esac
