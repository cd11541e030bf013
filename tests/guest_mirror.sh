#!/bin/bash
# Changes the array md0 in the guest of tests/traced_guest.sh. Each argument is a step, such as fail:0 or return:0.
set -euo pipefail
members=("${QUORATE_MEMBERS%,*}" "${QUORATE_MEMBERS#*,}")
cd /sys/block/md0/md

await() { # FILE PATTERN
  local end=$((SECONDS + 120))
  until [[ $(<"$1") =~ $2 ]]; do
    ((SECONDS < end)) || { echo "$1 is not $2: $(</proc/mdstat)" >&2 && exit 1; }
    sleep 0.05
  done
}

take_step() { # NAME VALUE
  case $1 in
    fail)
      mdadm --quiet /dev/md0 --fail "/dev/${members[$2]}"
      await "dev-${members[$2]}/slot" none
      ;;
    add)
      mdadm --quiet /dev/md0 --remove "/dev/${members[$2]}"
      mdadm --quiet /dev/md0 --re-add "/dev/${members[$2]}"
      await "dev-${members[$2]}/slot" '[01]'
      ;;
    return)
      take_step add "$2"
      take_step finish
      ;;
    # The next recovery, check or repair pauses after its first mebibyte.
    hold) echo 2048 >sync_max ;;
    start)
      echo 0 >sync_min
      echo "$2" >sync_action
      await sync_completed /
      ;;
    stop)
      echo idle >sync_action
      take_step finish
      ;;
    finish)
      echo max >sync_max
      await degraded 0
      await sync_action idle
      ;;
    write-behind)
      echo writemostly >"dev-${members[1]}/state"
      echo 16 >bitmap/backlog
      ;;
    write-through)
      echo 0 >bitmap/backlog
      echo -writemostly >"dev-${members[1]}/state"
      ;;
    *) exit 2 ;;
  esac
}

for step; do take_step "${step%:*}" "${step#*:}"; done
