#!/usr/bin/env bash
# Plants one-line faults in the rules that keep a service from running twice, one after another. The tests in core/ and
# a few simulated worlds have to notice each of them.
#
#   tests/mutants.sh [FAULTS] [SEED]   draws so many faults by a seed; 20 by default. A run prints its own seed.
#   tests/mutants.sh all               every fault that can be planted: some minutes more
#
# The build with all faults takes some minutes, then most take less than a second. What nobody noticed is listed
# at the end, and the exit code is 2 then. Installs cargo-mutants, which says what the faults are, if it is missing.
#
# Of 838 faults, 752 can be planted in one build, and 747 of those are noticed. Reading the code shows why five are not:
# - `>=` for `>` in drop_idle_claims and in needed_stop: equal tokens are ruled out just before.
# - Whether a node was left behind, in plan_node_changes: such a node is lost and never steady, so only a shortcut is lost.
# - Whether another claim stands, twice in end_proven_claims: no claim of such a slot counts as healthy, so at most an
#   operation waits for one more pass.
set -euo pipefail
cd "$(dirname "$0")/.."

count="${1:-20}" seed="${2:-$RANDOM}"
if ! [[ "$count" =~ ^([0-9]+|all)$ && "$seed" =~ ^[0-9]+$ ]]; then
  sed -n 's/^# \{0,1\}//p' "$0" | sed 1d >&2
  exit 2
fi
cargo mutants --version >/dev/null 2>&1 || cargo install --quiet --locked cargo-mutants
exec cargo run --quiet --release --locked --manifest-path tests/mutants/Cargo.toml \
  --target-dir target/mutants/tool -- "$count" "$seed"
