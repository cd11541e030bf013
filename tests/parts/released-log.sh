#!/usr/bin/env bash
# Records what a released core makes of its own commands: released-log.sh COMMIT
# It writes into the folder of that release, such as core/state/tests/released/0.2, which has services.yaml: the service files to
# record. The logs come from that release's simulator, from its drawn commands, and from its file in released-log/, such as
# release_0_2.rs. A copy of the release gets two files that hand the first two out, and its test modules for `apply` are made
# public. The script knows the sources of releases 0.2 to 0.5, whose core was one crate.
set -euo pipefail
cd "$(dirname "$0")/../.."
[ $# = 1 ] || { sed -n '2,4p' "$0" >&2; exit 2; }
commit=$(git rev-parse "$1^{commit}")
release=$(git show "$commit:Cargo.toml" | sed -n 's/^version = "\([0-9]*\.[0-9]*\)\..*/\1/p')
folder=$PWD/core/state/tests/released/$release
written=tests/parts/released-log/release_${release/./_}.rs
for needed in "$folder/services.yaml" "$written"; do
  [ -e "$needed" ] || { echo "released-log.sh: write $needed first, with what release $release introduced" >&2; exit 1; }
done
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git archive "$commit" | tar x -m -C "$work"
core=$work/core/src
example=$work/core/examples/released-log
mkdir -p "$core/state/apply/random_tests" "$example"
cp tests/parts/released-log/committed.rs "$core/sim/"
cp tests/parts/released-log/drawn.rs "$core/state/apply/random_tests/"
cp tests/parts/released-log/{main,choose,writer,release_*}.rs core/state/tests/released/format.rs "$example/"
cp "$written" "$example/introduced.rs"
echo 'pub mod committed;' >>"$core/sim/mod.rs"
echo 'pub mod drawn;' >>"$core/state/apply/random_tests.rs"
sed -i -z 's/#\[cfg(test)\]\nmod \(random_tests\|testkit\);/pub mod \1;/g' "$core/state/apply/mod.rs"
sed -i 's/^pub use apply::{/pub use apply::random_tests::drawn::drawn;\n&/' "$core/state/mod.rs"
sed -i '1i #![allow(warnings)]' "$core/lib.rs" "$example/main.rs"
# All releases share one target folder. It is not the checkout's own, whose core cargo would take this one for.
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")/released-log CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
  cargo run --quiet --locked --manifest-path "$work/core/Cargo.toml" --example released-log -- "$folder"
