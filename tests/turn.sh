#!/usr/bin/env bash
# Runs a few of the long forms and of the groups of the lane `heavy`. The commit chooses which, so that all come up in turn.
#
#   tests/turn.sh                    the turn of this commit
#   tests/turn.sh --within SECONDS   the same, as .ci/run takes it; if it needs more time, the next turn that fits
#   tests/turn.sh NUMBER             the turn with this number
#   tests/turn.sh --list             all turns, and the tests that are in none yet
#   tests/turn.sh --record NAME..    runs these, such as `storage`, `'site year'` or `'heavy demo'`, and records each that passes
#
# tests/passes.txt says when each last passed, and how long it took. The turns are packed by those times, so a test enters them
# with its first recorded pass. All run at their smallest size and with one fixed seed, so that a change never fails for an old bug.
set -euo pipefail
cd "$(dirname "$0")/.."
# The short tests have the seed 1, and some forms are as small as they are.
export QUORATE_DRAW=2
passes=tests/passes.txt
# A longer test has a turn to itself.
turn_seconds=180

fail() { echo "tests/turn.sh: $*" >&2; exit 1; }

list_names() { tests/long.sh list && awk '!/^(#|$)/ { print "heavy", $1 }' tests/heavy.txt; }
mapfile -t names < <(list_names)

declare -A seconds_of
while read -r _ seconds name; do
  printf '%s\n' "${names[@]}" | grep -xF "$name" >/dev/null || fail "$passes names $name, which does not exist"
  seconds_of[$name]=$seconds
done < <(sed -E '/^(#|$)/d' "$passes")

# Each test joins the first turn that has room for it. The names of a turn are lines.
turns=() lengths=() waiting=()
for name in "${names[@]}"; do
  [ -v 'seconds_of[$name]' ] || { waiting+=("$name") && continue; }
  seconds=${seconds_of[$name]}
  for ((index = 0; index < ${#turns[@]} && lengths[index] + seconds > turn_seconds; index++)); do :; done
  turns[index]+=$name$'\n' lengths[index]=$((${lengths[index]:-0} + seconds))
done

describe_turn() { echo "turn $1 of ${#turns[@]}, about ${lengths[$1 - 1]} s: $(printf '%s' "${turns[$1 - 1]}" | paste -sd, | sed 's/,/, /g')"; }

run_test() { # NAME
  local words
  read -ra words <<<"$1"
  [ "${words[0]}" = heavy ] || { tests/long.sh all "${words[@]}"; return; }
  local parts
  parts=$(awk -v name="${words[1]}" '$1 == name && $2 != "-" { print $2 }' tests/heavy.txt)
  QUORATE_HEAVY=${words[1]} QUORATE_REQUIRE=${QUORATE_REQUIRE:-},$parts tests/all.sh heavy
}

record_pass() { # NAME SECONDS
  local rows
  rows=$(awk -v name="$1" '!/^(#|$)/ { own = $0; sub(/^[^ ]+ +[^ ]+ +/, "", own); if (own != name) print }' "$passes")
  rows=$({ grep '^#' "$passes" && printf '%s\n%s %5d  %s\n' "$rows" "$(date -u +%F)" "$2" "$1" | sed '/^$/d' | LC_ALL=C sort -b -k3; })
  echo "$rows" >"$passes"
}

# Prints the first turn from NUMBER on that fits, if there is one. A machine that is short of time is a slow one, so
# a turn has to fit even if it takes half as long again as it once did.
find_fitting_turn() { # NUMBER SECONDS
  local step index
  for ((step = 0; step < ${#turns[@]}; step++)); do
    index=$((($1 - 1 + step) % ${#turns[@]}))
    ((lengths[index] * 3 / 2 > $2)) || { echo $((index + 1)) && return; }
  done
}

within=
if [[ ${1:-} = --within && ${2:-} =~ ^-?[0-9]+$ ]]; then
  within=$2
  shift 2
fi

failed=()
case ${1:-} in
  --list)
    for ((number = 1; number <= ${#turns[@]}; number++)); do describe_turn "$number"; done
    [ ${#waiting[@]} = 0 ] || printf 'in no turn, because no pass is recorded: %s\n' "${waiting[@]}"
    ;;
  --record)
    for name in "${@:2}"; do
      printf '%s\n' "${names[@]}" | grep -xF "$name" >/dev/null || fail "there is no test $name; see tests/turn.sh --list"
    done
    for name in "${@:2}"; do
      began=$SECONDS
      if run_test "$name"; then record_pass "$name" $((SECONDS - began)); else failed+=("$name"); fi
    done
    ;;
  *[!0-9]*)
    sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
  *)
    [ ${#turns[@]} != 0 ] || fail "$passes records no pass"
    number=$((10#${1:-$(($(git rev-list --count HEAD) % ${#turns[@]} + 1))}))
    ((number >= 1 && number <= ${#turns[@]})) || fail "the turns are 1 to ${#turns[@]}"
    if [ -n "$within" ]; then
      due=$number number=$(find_fitting_turn "$number" "$within")
      [ "$number" = "$due" ] || printf '\nnot run, because only %s s are left: %s\n' "$within" "$(describe_turn "$due")"
      [ -n "$number" ] || exit 0
    fi
    printf '\n== %s\nto repeat it: tests/turn.sh %s\n' "$(describe_turn "$number")" "$number"
    mapfile -t chosen < <(printf '%s' "${turns[number - 1]}")
    for name in "${chosen[@]}"; do run_test "$name" || failed+=("$name"); done
    [ ${#waiting[@]} = 0 ] || echo "${#waiting[@]} of ${#names[@]} are in no turn, because no pass is recorded; see tests/turn.sh --list"
    ;;
esac
[ ${#failed[@]} = 0 ] || fail "failed: ${failed[*]}"
