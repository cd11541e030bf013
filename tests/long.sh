#!/usr/bin/env bash
# The long forms of tests, which tests/long-forms.txt lists, and the measurements of tests/benchmarks.txt. Most need root and
# Debian 12, and install the parts that they lack.
#
#   tests/long.sh FORM [SIZE]           one form, by default at its usual size
#   tests/long.sh all [K/N] [FORM..]    all long forms or these, at their smallest sizes; with K/N, every Nth from the Kth on
#   tests/long.sh list                  the forms that `all` takes
#
# `all` continues after a failure, and ends with the verdicts and times. It keeps each form's output in the folder QUORATE_LOGS
# (target/long), and stops a form after QUORATE_TIMEOUT (2h).
#
# QUORATE_SEED repeats the timings and faults of a run, which prints its own. QUORATE_DRAW is a number below 2^32 from which each
# form derives its seed. QUORATE_KEEP=1 keeps the folder of a run that failed.
# QUORATE_PROGRAM names another build for the nodes, such as a release. QUORATE_TESTS names the program of the system tests, if
# that is built already. Other test programs are used if they lie beside it, under the names that they have in the table.
set -euo pipefail
# Other work fills this machine's disk and memory, which must not change a verdict.
export QUORATE_NO_ROOM_WARNINGS=1
for variable in QUORATE_PROGRAM QUORATE_TESTS; do
  [ -n "${!variable:-}" ] || continue
  path=$(realpath -e "${!variable}")
  export "$variable=$path"
done
cd "$(dirname "$0")/.."
# shellcheck source=tests/parts/list.sh
source tests/parts/list.sh
# shellcheck source=tests/cargo-settings.sh
source tests/cargo-settings.sh

fail() { echo "tests/long.sh: $*" >&2; exit 1; }

declare -A purpose_of row_of
read_table() { # FILE: adds its rows to `forms`
  while IFS=: read -r form purpose && read -r row; do
    forms+=("$form")
    purpose_of[$form]=$purpose row_of[$form]=$row
  done < <(sed -E '/^(#|$)/d; s/ *\| */|/g' "$1")
}
forms=()
read_table tests/long-forms.txt
long_forms=("${forms[@]}")
read_table tests/benchmarks.txt

read_row() { IFS='|' read -r variable usual smallest parts tests <<<"${row_of[$1]}"; } # FORM

usage() {
  sed -n '2,/^set /s/^# \{0,1\}//p' tests/long.sh
  echo
  for form in "${forms[@]}"; do
    [ "$form" != "${forms[${#long_forms[@]}]}" ] || printf '\nBenchmarks:\n'
    read_row "$form"
    printf '  %-32s%s\n' "$form${variable:+ [$variable${usual:+=$usual}]}" "${purpose_of[$form]}"
  done
  exit 2
} >&2

# Sets `form` from the first arguments, and `words` to how many of them its name has.
read_form() {
  form=${1:-none} words=1
  [ "$form" != site ] || form="site ${2:-}" words=2
  [ -n "${row_of[$form]:-}" ] || usage
}

# A subshell, because the functions of the parts set variables.
need_part() (
  if ! "has_$1" && declare -F "install_$1" >/dev/null; then "install_$1" || true; fi
  "has_$1" || fail "the part $1 is missing; tests/parts/list.sh says what it consists of"
)

build() { # NAME OPTION..: builds the tests that the options choose, and prints the path of the program with this name
  local flags=("${cargo_flags[@]}")
  if has_libvirt; then flags+=(--features libvirt); fi
  cargo test --profile lanes "${flags[@]}" "${@:2}" --no-run --message-format json-render-diagnostics |
    grep -oP "\"executable\":\"\\K[^\"]*/$1(-[0-9a-f]{16})?(?=\")" | tail -n 1
}

find_program() { if [ -n "${QUORATE_PROGRAM:-}" ]; then echo "$QUORATE_PROGRAM"; else build quorate --test system; fi; }

find_tests() { # NAME
  if [ -n "${QUORATE_TESTS:-}" ] && [ "$1" = system ]; then
    echo "$QUORATE_TESTS"
  elif [ -n "${QUORATE_TESTS:-}" ] && [ -x "${QUORATE_TESTS%/*}/$1" ]; then
    echo "${QUORATE_TESTS%/*}/$1"
  elif [[ $1 = quorate_* ]]; then
    build "$1" --lib
  else
    build "$1" --test "$1"
  fi
}

list_tests() { "$1" --list "${@:3}" | sed -n "s/^\($2.*\): test$/\1/p"; } # PROGRAM BEGINNING [OPTION]

failures=0
run_tests() { # [PROGRAM/]BEGINNING [ordinary]: runs the ignored tests, or the others if there are none or they are asked for
  local name=system program names=() options=(--ignored) part
  [[ $1 != */* ]] || name=${1%/*}
  program=$(find_tests "$name")
  [ $# = 2 ] || mapfile -t names < <(list_tests "$program" "${1#*/}" --ignored)
  if [ ${#names[@]} = 0 ]; then
    options=()
    mapfile -t names < <(list_tests "$program" "${1#*/}" | grep -vxFf <(list_tests "$program" "${1#*/}" --ignored))
  fi
  [ ${#names[@]} != 0 ] || fail "no test begins with $1"
  for part in "${!TESTS_OF[@]}"; do
    [ -n "${TESTS_OF[$part]}" ] || continue
    if grep -qE "${TESTS_OF[$part]}" <(printf '%s\n' "${names[@]}"); then need_part "$part"; fi
  done
  # Two clusters at a time would disturb each other's timing.
  [ "$name" != system ] || options+=(--test-threads 1)
  options+=(--nocapture --exact "${names[@]}")
  # Held hosts are taken down by a signal, which has to reach the test.
  [ "$smallest" != by-hand ] || exec "$program" "${options[@]}"
  "$program" "${options[@]}" || failures=$((failures + 1))
}

run_listed_tests() { for test in $tests; do run_tests "$test"; done; }

is_static_for() { # FORM PROGRAM
  local headers
  headers=$(readelf -hlW "$2")
  [[ $headers != *INTERP* && ($1 = static || $headers = *AArch64*) ]]
}

run_form() { # ARGUMENT..
  read_row "$form"
  if [[ $form =~ ^site\ (year|upgrade|ways-back)$ && $# != 0 ]]; then
    [ "$1" = new ] || QUORATE_SEED=$1
    shift
  fi
  # The short forms have fixed seeds, so that a change never fails for an old bug. New seeds are drawn here.
  # The simulator draws everything that it knows only from seed 2^35 on.
  local lowest=0
  [ "$form" != seeds ] || lowest=$((1 << 35))
  export QUORATE_SEED="${QUORATE_SEED:-$((lowest + ${QUORATE_DRAW:-$(od -An -N4 -tu4 /dev/urandom)}))}"
  echo "QUORATE_SEED=$QUORATE_SEED" >&2
  local size=${1:-$usual} program
  [[ -z $variable || -z $size ]] || export "QUORATE_$variable=$size"
  for part in $parts; do need_part "$part"; done

  case $form in
    seeds | previews | cells)
      program=$(find_program)
      local kind=()
      [ "$form" = seeds ] || kind=("--$form")
      exec "$program" sim "${kind[@]}" --seeds "$QUORATE_SEED..$((QUORATE_SEED + size - 1))"
      ;;
    static | arm64)
      if [ -n "${QUORATE_PROGRAM:-}" ] && ! is_static_for "$form" "$QUORATE_PROGRAM"; then
        echo "QUORATE_PROGRAM is not the static program that this form runs, so one is built" >&2
        unset QUORATE_PROGRAM
      fi
      # The wrapper would link the program differently than a release is linked.
      exec env -u RUSTC_WRAPPER tests/packaged.sh "$form"
      ;;
    mariadb | paced-mariadb)
      [ "$form" = paced-mariadb ] || export QUORATE_REST=0
      program=$(find_program)
      exec tests/large_data.py "$program" "$size"
      ;;
    traced-guests | traced-raid)
      program=$(find_tests quorate_copies)
      [ "$form" = traced-raid ] || exec tests/traced_guest.sh "$program" "${@:2}"
      QUORATE_RAID=1 QUORATE_CASES=$(((size + 3) / 4)) exec tests/traced_guest.sh "$program" bookworm
      ;;
    s3)
      for folder in "$parts_folder"/restic-new/{bin,sid/usr/bin}; do
        "$folder/restic" version
        PATH=$folder:$PATH run_tests quorate_backups/s3_fault_tests:: ordinary
        [ "$size" != 1 ] || PATH=$folder:$PATH run_listed_tests
      done
      restic version
      ;;
    keys)
      QUORATE_ROUNDS=$((24 + size / 8)) run_tests screens/drawn::
      QUORATE_ROUNDS=5 run_tests screens/labels::
      ;;
    "site year" | "site upgrade")
      need_part site
      QUORATE_REDIS_PACKAGES=$(tests/parts/site-packages.sh redis redis-server)
      export QUORATE_REDIS_PACKAGES
      if [ "$form" = "site upgrade" ]; then
        program=$(tests/parts/released.sh last)
        export QUORATE_OLD_PACKAGES=${program%/*}/packages
        [ -e "$QUORATE_OLD_PACKAGES/SHA256SUMS" ] ||
          DPKG_DEB_COMPRESSOR_LEVEL=0 packaging/package.sh "$QUORATE_OLD_PACKAGES" "$program"
      fi
      ;;
    "site laptop")
      QUORATE_ROWS=$(IFS=, && echo "$*")
      export QUORATE_ROWS
      [[ $QUORATE_ROWS != guides && $QUORATE_ROWS != hold && $QUORATE_ROWS != guides,*upgrade* ]] || tests/parts/released.sh last
      ;;
    "site front" | "site clones") export QUORATE_ROWS="$*" ;;
    stack-edits) QUORATE_CASES=$((size * 100)) run_tests cluster::stack_edits:: ordinary ;;
    old-stacks) tests/parts/released.sh keepers ;;
    elections) [ -n "${QUORATE_TESTS:-}" ] || build system >/dev/null ;; # Only a whole build makes the examples.
    compose | crontabs) [ -z "$size" ] || export QUORATE_PERCENT=90 QUORATE_FAILOVER_PERCENT=75 ;;
    soak) export QUORATE_SERVICES=${2:-50} ;;
    https) export QUORATE_RENEWAL=1 ;;
    patroni) export QUORATE_PATRONI=1 ;;
  esac
  [ -n "$tests" ] || fail "the form $form names no tests"
  run_listed_tests
  [ "$failures" = 0 ] || fail "$form has failed with QUORATE_SEED=$QUORATE_SEED"
}

run_all() { # [K/N] [FORM..]
  local shard=1 shards=1 named=() chosen=() report=() logs=${QUORATE_LOGS:-${CARGO_TARGET_DIR:-target}/long}
  local index arguments log began status verdict took
  if [[ ${1:-} =~ ^([1-9][0-9]*)/([1-9][0-9]*)$ ]]; then
    shard=${BASH_REMATCH[1]} shards=${BASH_REMATCH[2]}
    shift
  fi
  while [ $# != 0 ]; do
    read_form "$@"
    named+=("$form")
    shift "$words"
  done
  [ ${#named[@]} != 0 ] || named=("${long_forms[@]}")
  for form in "${named[@]}"; do
    read_row "$form"
    [ "$smallest" = by-hand ] || chosen+=("$form")
  done
  ((shard <= shards && shard <= ${#chosen[@]})) || fail "there is no form to run"

  mkdir -p "$logs"
  # `timeout` has a process group of its own, which the terminal's signals do not reach.
  trap 'kill $! 2>/dev/null; exit 130' INT TERM
  for ((index = shard - 1; index < ${#chosen[@]}; index += shards)); do
    form=${chosen[index]}
    read_row "$form"
    read -ra arguments <<<"$form $smallest"
    log=$logs/${form// /-}.log began=$SECONDS status=0
    echo "== tests/long.sh ${arguments[*]} >$log"
    timeout --kill-after 1m "${QUORATE_TIMEOUT:-2h}" tests/long.sh "${arguments[@]}" </dev/null >"$log" 2>&1 &
    wait $! || status=$?
    case $status in
      0) verdict=passed ;;
      124) verdict=TIMEOUT ;;
      *) verdict=FAILED ;;
    esac
    [ "$status" = 0 ] || { failures=$((failures + 1)) && tail -n 30 "$log"; }
    took=$((SECONDS - began))
    report+=("$(printf '%-18s %-8s %3d:%02d  %s' "$form" $verdict $((took / 60)) $((took % 60)) "$(head -n 1 "$log")")")
    echo "${report[-1]}"
  done
  printf '%s\n' '' '== verdicts' "${report[@]}"
  echo "$((${#report[@]} - failures)) of ${#report[@]} forms passed in $((SECONDS / 60)) minutes"
  [ "$failures" = 0 ]
}

if [ "${1:-}" = all ]; then
  run_all "${@:2}"
elif [ "${1:-}" = list ]; then
  for form in "${long_forms[@]}"; do
    read_row "$form"
    [ "$smallest" = by-hand ] || echo "$form"
  done
else
  read_form "$@"
  shift "$words"
  run_form "$@"
fi
