#!/usr/bin/env bash
# The one test command. It names and installs the tools that its steps need, runs the tests in lanes, and prints their times.
#
#   tests/all.sh            the format check and the lanes `pure` and `functional`
#   tests/all.sh ci         every step but `heavy`; .ci/run does the same after installing the parts, and then takes a turn
#   tests/all.sh full       every step
#   tests/all.sh STEP..     only these steps
#
#   format       rustfmt
#   lints        clippy, shellcheck, ruff, mypy, licences, and the examples in the documentation
#   pure         unit tests, planning, screens, recorded releases, and the rules for files
#   sim          simulated clusters
#   functional   real nodes and engines, in tests that wait for a condition; several run at a time
#   deadline     tests whose names begin with `timed_`: they have a time limit, so each runs alone
#   guests       tests that start an emulated machine; each runs alone
#   compat       tests that run the program of the last release, which is built from the history
#   heavy        the tests that need the most processor time, and those with the programs of 0.5, 0.8 and 0.12;
#                QUORATE_HEAVY names one group of tests/heavy.txt
#
# Some tests need a part of the host, such as Docker or PostgreSQL: see tests/parts/list.sh. If a part is missing, its
# tests are skipped and the part is named. QUORATE_REQUIRE=docker,postgres installs those parts and fails without them.
set -euo pipefail
# Other work fills this machine's disk and memory, which must not change a verdict.
export QUORATE_NO_ROOM_WARNINGS=1
# With job control, `setsid` would return at once, and failing lints would pass.
set +m
cd "$(dirname "$0")/.."
# shellcheck source=tests/parts/list.sh
source tests/parts/list.sh

case "$*" in
  '') steps=(format pure functional) ;;
  ci) steps=(format lints pure sim functional deadline guests compat) ;;
  full) steps=(format lints pure sim functional deadline guests compat heavy) ;;
  *) steps=("$@") ;;
esac
for step in "${steps[@]}"; do
  [[ "$step" =~ ^(format|lints|pure|sim|functional|deadline|guests|compat|heavy)$ ]] ||
    { sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2; exit 2; }
done
wants() { [[ " ${steps[*]} " == *" $1 "* ]]; }
wants_nodes() { wants functional || wants deadline || wants guests || wants compat || wants heavy; }
wants_tests() { wants pure || wants sim || wants_nodes; }
fail() { echo "tests/all.sh: $*" >&2; exit 1; }
read_heavy_groups() { awk '!/^(#|$)/ && $3 != "-" { print $1, $2, $3 }' tests/heavy.txt; }
[ -z "${QUORATE_HEAVY:-}" ] || grep -q "^$QUORATE_HEAVY " tests/heavy.txt || fail "tests/heavy.txt has no group $QUORATE_HEAVY"

IFS=, read -ra named <<<"${QUORATE_REQUIRE:-}"
required=()
for part in "${named[@]}"; do
  [ -n "$part" ] || continue
  [ -v "TESTS_OF[$part]" ] || { echo "tests/all.sh: there is no part $part; there are: ${!TESTS_OF[*]}" >&2; exit 2; }
  required+=("$part")
done
is_required() { [[ " ${required[*]} " == *" $1 "* ]]; }

# shellcheck source=tests/cargo-settings.sh
source tests/cargo-settings.sh
empty_lane=warn
[ "${CI:-}" != true ] || empty_lane=fail

work=$(mktemp -d -t quorate-tests.XXX)
mounted=
declare -A idle_steps=()
clean_up() {
  local pid
  for pid in "${idle_steps[@]}"; do kill -- "-$pid" 2>/dev/null || true; done
  [ -z "$mounted" ] || { umount --lazy "$mounted" && rmdir "$mounted"; }
  rm -rf "$work"
}
trap clean_up EXIT

report=()
failed=()
minutes() { printf '%3d:%02d' $(($1 / 60)) $(($1 % 60)); }
# The time that all processors of the host have worked. Beside a step's own time, it shows whether the step computes or waits.
busy_seconds() { awk -v hz="$(getconf CLK_TCK)" '$1 == "cpu" { printf "%d", ($2 + $3 + $4 + $7 + $8) / hz }' /proc/stat; }
busy_at_start=$(busy_seconds)
timed() { # NAME COMMAND..: runs a step, and records its time and whether it failed
  local name=$1 began=$SECONDS busy_before took busy
  busy_before=$(busy_seconds)
  shift
  printf '\n== %s (at %d:%02d)\n' "$name" $((SECONDS / 60)) $((SECONDS % 60))
  "$@" || failed+=("$name")
  took=$((SECONDS - began))
  busy=$(($(busy_seconds) - busy_before))
  report+=("$(printf '%-12s %s %s' "$name" "$(minutes "$took")" "$(minutes "$busy")")")
}

install_tools() {
  has cargo || fail "cargo is missing; install a Rust toolchain"
  local tool tools=() packages=() components=() crates=() parts=()
  if wants format && ! cargo fmt --version >/dev/null 2>&1; then components+=(rustfmt); fi
  if wants lints && ! cargo clippy --version >/dev/null 2>&1; then components+=(clippy); fi
  if wants_tests && ! cargo nextest --version >/dev/null 2>&1; then crates+=(cargo-nextest); fi
  if wants_tests || wants lints; then tools+=(cc:gcc); fi
  if wants pure || wants_nodes; then tools+=(python3); fi
  if wants_nodes; then tools+=(tmux curl openssl dig:bind9-dnsutils); fi
  for tool in "${tools[@]}"; do
    has "${tool%%:*}" || packages+=("${tool##*:}")
  done
  # The driver for virtual machines is compiled against these headers. All other parts can be installed meanwhile.
  if is_required libvirt && ! pkg-config --exists libvirt 2>/dev/null; then packages+=(libvirt-dev pkg-config); fi
  # Installing these during the build could replace the linker under it.
  if [ ${#required[@]} != 0 ] && ! has objdump strip; then packages+=(binutils); fi
  for tool in "${required[@]}"; do "has_$tool" || parts+=("$tool"); done

  [ ${#packages[@]} = 0 ] || echo "will install with apt: ${packages[*]}"
  [ ${#components[@]} = 0 ] || echo "will install with rustup: ${components[*]}"
  [ ${#crates[@]} = 0 ] || echo "will install with cargo: ${crates[*]}"
  [ ${#parts[@]} = 0 ] || echo "will install as tests/parts/list.sh says: ${parts[*]}"
  [ ${#packages[@]} = 0 ] || apt_install "${packages[@]}" || fail "install these packages: ${packages[*]}"
  [ ${#components[@]} = 0 ] || rustup component add "${components[@]}" || fail "install ${components[*]}"
  [ ${#crates[@]} = 0 ] || cargo install --quiet --locked "${crates[@]}" || fail "install ${crates[*]}"
}

install_parts() { # PART..
  local part
  for part; do
    if ! "has_$part" && declare -F "install_$part" >/dev/null; then "install_$part" >/dev/null || true; fi
  done
}

check_parts() { # PART..
  local part
  for part; do
    "has_$part" && continue
    is_required "$part" && fail "the required part $part is missing; tests/parts/list.sh says what it consists of"
    [ -n "${TESTS_OF[$part]}" ] || continue
    skipped+=("$part")
    runnable+=" and not test(/${TESTS_OF[$part]}/)"
  done
}

# The lanes of real nodes need only these programs and the examples. The others are compiled while those lanes wait.
real_tests=(--test system --test executors --test raft)
compile() {
  cargo metadata "${locked[@]}" --format-version 1 --all-features --filter-platform host-tuple >"$work/metadata.json" || return 1
  wants_nodes || { list_all_programs; return; }
  cargo build --profile lanes "${cargo_flags[@]}" --quiet --bins --examples "${real_tests[@]}" &&
    tests/list-programs.sh "$work/real.json" "${cargo_flags[@]}" "${real_tests[@]}"
}
list_all_programs() { tests/list-programs.sh "$work/all.json" "${cargo_flags[@]}"; }

nextest=(cargo nextest run --cargo-metadata "$work/metadata.json" --no-tests="$empty_lane")
real='binary(=system) or binary(=executors) or binary(=raft)'
run_lane() { "${nextest[@]}" --binaries-metadata "$work/real.json" --profile "$1" -E "($real) and ($2) and $runnable"; } # LANE FILTER
has_tests() { # FILTER
  [ -n "$(cargo nextest list --cargo-metadata "$work/metadata.json" --binaries-metadata "$work/real.json" \
    --message-format oneline -E "($real) and ($1) and $runnable")" ]
}
run_pure() {
  list_all_programs &&
    "${nextest[@]}" --binaries-metadata "$work/all.json" --profile pure -E "not ($real or package(quorate-sim)) and $runnable"
}
run_sim() { list_all_programs && "${nextest[@]}" --binaries-metadata "$work/all.json" --profile sim -E 'package(quorate-sim)'; }
# The tests come first, because the lints keep Cargo's lock for minutes.
run_lints() { { ! wants_tests || list_all_programs; } && tests/lints.sh "${cargo_flags[@]}"; }

# Starts a step so that it uses only processor time that no test wants. Linux divides the time between sessions first, so
# the step needs a session of its own with the lowest weight. Only a new shell can have that, so it gets the definitions in a file.
start_when_idle() { # STEP FUNCTION [ARGUMENT..]
  local step=$1
  shift
  {
    declare -p work steps cargo_flags nextest
    declare -f wants wants_nodes wants_tests list_all_programs run_sim run_lints install_parts
    echo 'set -uo pipefail; source tests/parts/list.sh; { echo 19 >/proc/self/autogroup; } 2>/dev/null; "$@"'
  } >"$work/$step.sh"
  setsid chrt --idle 0 bash "$work/$step.sh" "$@" </dev/null >"$work/$step.log" 2>&1 &
  idle_steps[$step]=$!
}

finish_idle_step() { # STEP
  local status=0
  wait "${idle_steps[$1]}" || status=$?
  unset "idle_steps[$1]"
  cat "$work/$1.log"
  return "$status"
}

# Tests that run side by side share one disk, where one test's large write delays every other node's log. So they keep their
# files in memory where that is allowed. The other lanes use the disk.
in_memory() { # COMMAND..
  local folder status=0
  folder=$(mktemp -d -t q.XXX)
  if mount -t tmpfs -o mode=1777 quorate-tests "$folder" 2>/dev/null; then
    mounted=$folder
    TMPDIR=$folder "$@" || status=$?
    umount --lazy "$folder" && rmdir "$folder"
    mounted=
  else
    rmdir "$folder"
    "$@" || status=$?
  fi
  return "$status"
}

timed tools install_tools
if is_required libvirt || has_libvirt; then cargo_flags+=(--features libvirt); fi
# The earlier releases come later, because they are compiled while the lanes wait.
mapfile -t host_parts < <(printf '%s\n' "${!TESTS_OF[@]}" | grep -vxE 'released|old-releases')
early=()
for part in "${required[@]}"; do [[ $part =~ ^(released|old-releases)$ ]] || early+=("$part"); done
releases=()
needs_old_releases() { wants heavy && [ "${QUORATE_HEAVY:-old-releases}" = old-releases ]; }
if is_required released || wants compat || needs_old_releases; then releases+=(released); fi
if is_required old-releases || needs_old_releases; then releases+=(old-releases); fi
install_parts "${early[@]}" &
installing=$!
skipped=()
runnable='all()'

if wants format; then timed format cargo fmt --all --check; fi
if wants_tests; then timed compile compile; fi
wait "$installing"
[[ " ${failed[*]} " != *" compile "* ]] || fail "the tests do not compile"
timed parts check_parts "${host_parts[@]}"

guests='test(/^(machines::|cgroup2::|partition::engines::(machine|moves)::|updates::an_updated_node|watchdog::a_host_whose)/)'
deadline="test(/(^|::)timed_/) and not $guests"
heavy_names=$(read_heavy_groups | cut -d' ' -f3 | paste -sd'|')
heavy="(test(/^($heavy_names)/) and not ($deadline) or test(/${TESTS_OF[old-releases]}/))"
compat="test(/${TESTS_OF[released]}/)"
# The lanes of real nodes wait for much of their time. That is enough for the steps without time limits.
[ ${#releases[@]} = 0 ] || start_when_idle releases install_parts "${releases[@]}"
if wants_nodes; then
  if wants pure; then start_when_idle pure-build list_all_programs; fi
  if wants lints; then start_when_idle lints run_lints; fi
  if wants sim; then start_when_idle sim run_sim; fi
else
  if wants lints; then timed lints run_lints; fi
  if wants sim; then timed sim run_sim; fi
fi
if wants functional; then timed functional in_memory run_lane functional "not (($deadline) or $guests or $compat or $heavy)"; fi
if wants deadline; then timed deadline run_lane deadline "$deadline"; fi
if wants guests; then timed guests run_lane guests "$guests and not $heavy"; fi
if wants pure; then timed pure run_pure; fi
if [ -v 'idle_steps[releases]' ]; then timed releases finish_idle_step releases; fi
check_parts "${releases[@]}"
if wants compat && has_released; then timed compat in_memory run_lane functional "$compat and not $heavy"; fi
for step in "${!idle_steps[@]}"; do timed "$step" finish_idle_step "$step"; done
if wants heavy; then
  chosen=$heavy
  case ${QUORATE_HEAVY:-} in
    '') ;;
    old-releases) chosen="test(/${TESTS_OF[old-releases]}/)" ;;
    *) chosen+=" and test(/^($(read_heavy_groups | awk -v name="$QUORATE_HEAVY" '$1 == name { print $3 }'))/) and not test(/${TESTS_OF[old-releases]}/)" ;;
  esac
  # A group may lack one of the two kinds of tests, but not both.
  if has_tests "$chosen and $guests"; then
    if has_tests "$chosen and not $guests"; then timed heavy in_memory run_lane functional "$chosen and not $guests"; fi
    timed heavy-guests run_lane guests "$chosen and $guests"
  else
    timed heavy in_memory run_lane functional "$chosen and not $guests"
  fi
fi

printf '\n== times\n%-12s %6s %6s\n' step clock cpu
printf '%s\n' "${report[@]}"
printf '%-12s %s %s\n' total "$(minutes "$SECONDS")" "$(minutes $(($(busy_seconds) - busy_at_start)))"
[ ${#skipped[@]} = 0 ] || echo "skipped: the tests that need ${skipped[*]}"
[ "$*" != '' ] || echo "not run: lints, sim, deadline, guests, compat and heavy; \`tests/all.sh full\` runs them too"
[ "$*" != ci ] || echo "not run: heavy; \`tests/all.sh full\` runs it too"
if wants_nodes; then echo "not run: the tests that are marked as long; \`tests/long.sh\` lists and runs them"; fi
[ ${#failed[@]} = 0 ] || fail "failed: ${failed[*]}"
