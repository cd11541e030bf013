#!/usr/bin/env bash
# The one test command. It installs the tools that it needs, runs the tests in lanes, and prints the time of each step.
#
#   tests/all.sh            the format check and the lanes `pure` and `functional`
#   tests/all.sh full       every step; .ci/run does the same after installing every part
#   tests/all.sh STEP..     only these steps
#
#   format       rustfmt
#   lints        clippy, ruff, mypy, licences, and the examples in the documentation
#   pure         unit tests, planning, screens, recorded releases, and the rules for files
#   sim          simulated clusters
#   functional   real nodes and engines, in tests that wait for a condition; several run at a time
#   deadline     tests whose names begin with `timed_`: they have a time limit, so each runs alone
#   guests       tests that start an emulated machine; each runs alone
#
# Some tests need a part of the host, such as Docker or PostgreSQL: see tests/parts/list.sh. If a part is missing, its
# tests are skipped and the part is named. QUORATE_REQUIRE=docker,postgres installs those parts and fails without them.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/parts/list.sh
source tests/parts/list.sh

case "$*" in
  '') steps=(format pure functional) ;;
  full) steps=(format lints pure sim functional deadline guests) ;;
  *) steps=("$@") ;;
esac
for step in "${steps[@]}"; do
  [[ "$step" =~ ^(format|lints|pure|sim|functional|deadline|guests)$ ]] ||
    { sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2; exit 2; }
done
wants() { [[ " ${steps[*]} " == *" $1 "* ]]; }
fail() { echo "tests/all.sh: $*" >&2; exit 1; }

IFS=, read -ra named <<<"${QUORATE_REQUIRE:-}"
required=()
for part in "${named[@]}"; do
  [ -n "$part" ] || continue
  [ -v "TESTS_OF[$part]" ] || { echo "tests/all.sh: there is no part $part; there are: ${!TESTS_OF[*]}" >&2; exit 2; }
  required+=("$part")
done
is_required() { [[ " ${required[*]} " == *" $1 "* ]]; }

locked=()
empty_lane=warn
if [ "${CI:-}" = true ]; then
  locked=(--locked)
  empty_lane=fail
  # Nobody attaches a debugger in CI, and a panic names its line without debug information.
  export CARGO_PROFILE_DEV_DEBUG=0
fi

report=()
failed=()
timed() { # NAME COMMAND..: runs a step, and records its time and whether it failed
  local name=$1 began=$SECONDS
  shift
  printf '\n== %s (at %d:%02d)\n' "$name" $((SECONDS / 60)) $((SECONDS % 60))
  "$@" || failed+=("$name")
  report+=("$(printf '%-12s %2d:%02d' "$name" $(((SECONDS - began) / 60)) $(((SECONDS - began) % 60)))")
}

install_tools() {
  has cargo || fail "cargo is missing; install a Rust toolchain"
  cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
  cargo clippy --version >/dev/null 2>&1 || rustup component add clippy
  local tool packages=()
  for tool in cc:gcc tmux curl openssl python3 dig:bind9-dnsutils javac:default-jdk-headless node:nodejs; do
    has "${tool%%:*}" || packages+=("${tool##*:}")
  done
  # The driver for virtual machines is compiled against these headers. All other parts can be installed meanwhile.
  if is_required libvirt && ! pkg-config --exists libvirt 2>/dev/null; then packages+=(libvirt-dev pkg-config); fi
  # Installing these during the build could replace the linker under it.
  if [ ${#required[@]} != 0 ] && ! has objdump strip; then packages+=(binutils); fi
  [ ${#packages[@]} = 0 ] || apt_install "${packages[@]}" || fail "install these packages: ${packages[*]}"
  cargo nextest --version >/dev/null 2>&1 || cargo install --quiet --locked cargo-nextest || fail "install cargo-nextest"
}

install_parts() { # PART..
  local part
  for part; do
    if ! "has_$part" && declare -F "install_$part" >/dev/null; then "install_$part" >/dev/null || true; fi
  done
}

finish_parts() {
  wait "$installing"
  local part
  for part in "${!TESTS_OF[@]}"; do
    "has_$part" && continue
    is_required "$part" && fail "the required part $part is missing; tests/parts/list.sh says what it consists of"
    [ -n "${TESTS_OF[$part]}" ] || continue
    skipped+=("$part")
    runnable+=" and not test(/${TESTS_OF[$part]}/)"
  done
}

run_lints() {
  cargo clippy "${cargo_flags[@]}" --all-targets --quiet -- -D warnings || return
  if has_testers; then
    "$(tests/parts/foreign.sh testers --built)/ruff" check --quiet --no-cache --select E,F,B --line-length 130 configs sdk tests || return
    "$(tests/parts/foreign.sh mypy --built)/mypy" --strict --cache-dir /dev/null sdk/python/{quorate,qcluster} || return
  fi
  # Without cargo-deny, tests/tidy checks the licences and sources.
  if has_deny; then
    cargo deny --all-features --offline check --hide-inclusion-graph licenses bans sources || return
  fi
  cargo test "${cargo_flags[@]}" --doc --quiet
}

run_lane() { # LANE FILTER
  cargo nextest run "${cargo_flags[@]}" --profile "$1" --no-tests="$empty_lane" -E "($2) and $runnable"
}

# Tests that run side by side share one disk, where one test's large write delays every other node's log. So they keep their
# files in memory where that is allowed. The other lanes use the disk.
in_memory() { # COMMAND..
  local folder status=0
  folder=$(mktemp -d -t q.XXX)
  if mount -t tmpfs -o mode=1777 quorate-tests "$folder" 2>/dev/null; then
    # shellcheck disable=SC2064
    trap "umount --lazy '$folder' && rmdir '$folder'" EXIT
    TMPDIR=$folder "$@" || status=$?
  else
    rmdir "$folder"
    "$@" || status=$?
  fi
  return "$status"
}

timed tools install_tools
# Every command uses the same features, because each other set would be compiled again.
cargo_flags=("${locked[@]}" --workspace)
if is_required libvirt || has_libvirt; then cargo_flags+=(--features libvirt); fi
early=()
for part in "${required[@]}"; do [ "$part" = released ] || early+=("$part"); done
install_parts "${early[@]}" &
installing=$!
skipped=()
runnable='all()'

if wants format; then timed format cargo fmt --all --check; fi
timed compile cargo test "${cargo_flags[@]}" --no-run --quiet
wait "$installing"
[[ " ${failed[*]} " != *" compile "* ]] || fail "the tests do not compile"
# The last release reuses the dependencies that were just compiled. It is built while the simulator and the lints run,
# which have no time limits.
{ if is_required released || [ "$*" = full ]; then install_parts released; fi; } &
installing=$!
if wants sim; then timed sim run_lane sim 'package(quorate-sim)'; fi
if wants lints; then timed lints run_lints; fi
timed parts finish_parts

guests='test(/^(machines::|cgroup2::|partition::engines::(machine|moves)::|updates::an_updated_node|watchdog::a_host_whose)/)'
deadline="test(/(^|::)timed_/) and not $guests"
real='binary(=system) or binary(=executors) or binary(=raft)'
if wants pure; then timed pure run_lane pure "not ($real or package(quorate-sim))"; fi
if wants functional; then timed functional in_memory run_lane functional "($real) and not ($deadline) and not $guests"; fi
if wants deadline; then timed deadline run_lane deadline "($real) and $deadline"; fi
if wants guests; then timed guests run_lane guests "($real) and $guests"; fi

printf '\n== times\n'
printf '%s\n' "${report[@]}"
printf '%-12s %2d:%02d\n' total $((SECONDS / 60)) $((SECONDS % 60))
[ ${#skipped[@]} = 0 ] || echo "skipped: the tests that need ${skipped[*]}"
[ "$*" != '' ] || echo "not run: lints, sim, deadline and guests; \`tests/all.sh full\` runs them too"
[ ${#failed[@]} = 0 ] || fail "failed: ${failed[*]}"
