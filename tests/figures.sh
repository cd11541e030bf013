#!/usr/bin/env bash
# Measures the figures of docs/dev/performance.md, one after another. Run it as root on an idle machine with Debian 12.
#
#   tests/figures.sh [NAME..]              all measurements, or those with these names or in these groups
#   tests/figures.sh --install [NAME..]    only installs their peers; a form of tests/long.sh installs its own parts
#
# QUORATE_PROGRAM names the release build (target/release/quorate). Each output is kept in the folder QUORATE_LOGS
# (target/figures). The run continues after a failure, and stops a measurement after QUORATE_TIMEOUT (1h).
# tests/long.sh builds the system tests, unless QUORATE_TESTS names them.
set -euo pipefail
for variable in QUORATE_PROGRAM QUORATE_TESTS QUORATE_LOGS; do
  [ -z "${!variable:-}" ] || export "$variable=$(realpath -m "${!variable}")"
done
cd "$(dirname "$0")/.."
# shellcheck source=tests/parts/list.sh
source tests/parts/list.sh
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export QUORATE_PROGRAM=${QUORATE_PROGRAM:-$target/release/quorate}
logs=${QUORATE_LOGS:-$target/figures}
PATH=$parts_folder/nomad/bin:$PATH

names=()
declare -A group_of part_of command_of
# Each row has a group, a name, the part that it needs, and a command. The group `page` has the figures that the page lists.
while read -r group name part command; do
  names+=("$name")
  group_of[$name]=$group part_of[$name]=${part#-} command_of[$name]=$command
done <<'TABLE'
page   kv              etcd         quorate bench kv --time 1s --rounds 5 --peer etcd
page   kv-calls        etcd         quorate bench kv --time 1s --rounds 5 --peer etcd --mix put --call-by-call
page   failover        -            quorate bench failover
page   start           bench-image  quorate bench start --executor docker --image quorate-bench
page   deploy          nomad        quorate bench deploy --rounds 3 --peer nomad
page   lists           -            quorate bench lists
page   move            trees        quorate bench move --small-files 20000 --rounds 1
page   jobs            -            quorate bench jobs --due 2000 --time 20s --kills 3
page   catalogue       -            quorate bench catalogue
page   scale           -            quorate bench scale --nodes 1000
page   cell            -            quorate bench cell --time 20s
page   gossip          serf         quorate bench gossip --rounds 3 --time 10s --peer serf
page   cockpit         -            quorate bench cockpit --time 10s
page   history         -            quorate bench history
page   idle            etcd         quorate bench idle --time 20s --peer etcd
page   patroni         -            tests/long.sh patroni 3
extra  placement       -            quorate bench cluster --instances 500 --time 0s
extra  cluster         -            quorate bench cluster
extra  idle-instances  -            quorate bench idle --time 20s --instances 100
extra  downtime        -            tests/long.sh site table 1,2,3,5,7
extra  keepalived      -            tests/long.sh keepalived 3
extra  reboot          -            tests/long.sh reboot 3
extra  names           -            tests/long.sh name-cost
extra  database        -            tests/long.sh large-database
extra  paced-mariadb   -            tests/long.sh paced-mariadb
extra  release         -            tests/long.sh site laptop speed
extra  front-speed     -            tests/long.sh site front speed
extra  idle-host       -            tests/long.sh site front idle
extra  kv-plain        -            quorate bench kv --time 1s --rounds 5 --peer plain --mix put
extra  kv-tls          -            quorate bench kv --time 1s --rounds 5 --peer plain --mix put --tls-clients
extra  move-large      trees        quorate bench move --small-files 200000 --rounds 1
extra  checks          -            tests/long.sh checks 7
extra  many-files      -            tests/long.sh many-files
extra  front           -            tests/long.sh front
extra  sickness        -            tests/long.sh sickness 5
extra  large-log       -            tests/long.sh large-log
extra  mariadb         -            tests/long.sh mariadb
extra  mariadb-large   -            tests/long.sh paced-mariadb 10240
extra  backups         -            tests/long.sh large-backups
extra  soak            -            tests/long.sh soak 1800 50
TABLE

fail() { echo "tests/figures.sh: $*" >&2; exit 1; }

usage() {
  sed -n '2,/^set /s/^# \{0,1\}//p' tests/figures.sh
  echo
  for name in "${names[@]}"; do printf '  %-7s%-16s%s\n' "${group_of[$name]}" "$name" "${command_of[$name]}"; done
  exit 2
} >&2

# A subshell, because the functions of the parts set variables.
need_part() (
  [ -z "$1" ] || "has_$1" || { "install_$1" && "has_$1"; } ||
    fail "the part $1 is missing; tests/parts/list.sh says what it consists of"
)

measure() { # NAME
  local words
  echo "${command_of[$1]}"
  # A benchmark can run without all of its part, but would then measure something else.
  [ -z "${problem_of[$1]:-}" ] || { echo "${problem_of[$1]}"; return 1; }
  echo "$version, $(date -u +%FT%TZ), $(nproc) cores, load $(cut -d' ' -f1-3 /proc/loadavg)"
  read -ra words <<<"${command_of[$1]}"
  [ "${words[0]}" != quorate ] || words[0]=$QUORATE_PROGRAM
  timeout --kill-after 1m "${QUORATE_TIMEOUT:-1h}" env "${words[@]}" </dev/null &
  wait $!
}

only_installs=false
if [ "${1:-}" = --install ]; then only_installs=true && shift; fi
[ $# != 0 ] || set -- "${names[@]}"
chosen=()
for wanted; do
  before=${#chosen[@]}
  for name in "${names[@]}"; do
    if [[ $wanted = "$name" || $wanted = "${group_of[$name]}" ]]; then chosen+=("$name"); fi
  done
  [ ${#chosen[@]} != "$before" ] || usage
done

if $only_installs; then
  status=0
  for name in "${chosen[@]}"; do need_part "${part_of[$name]}" || status=1; done
  exit $status
fi

version=$("$QUORATE_PROGRAM" --version) || fail "run cargo build --release, or name a release build in QUORATE_PROGRAM"
# All peers are installed first, because the disk stays busy after an installation.
declare -A problem_of
for name in "${chosen[@]}"; do output=$(need_part "${part_of[$name]}" 2>&1) || problem_of[$name]=$output; done

mkdir -p "$logs"
# `timeout` has a process group of its own, which the terminal's signals do not reach.
trap 'kill ${!:+"$!"} 2>/dev/null || true; exit 130' INT TERM
failed=()
for name in "${chosen[@]}"; do
  sync
  began=$SECONDS status=0
  measure "$name" >"$logs/$name.log" 2>&1 || status=$?
  case $status in
    0) verdict=measured ;;
    124) verdict=TIMEOUT ;;
    *) verdict=FAILED ;;
  esac
  [ "$status" = 0 ] || failed+=("$name")
  printf '%-16s%-9s%5d s  %s\n' "$name" $verdict $((SECONDS - began)) "$logs/$name.log"
done
[ ${#failed[@]} = 0 ] || fail "these have failed: ${failed[*]}"
