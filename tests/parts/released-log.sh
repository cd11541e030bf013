#!/usr/bin/env bash
# Records what a released core makes of its own commands: released-log.sh COMMIT
# It writes into the folder of that release, such as core/state/tests/released/0.2, which has services.yaml: the service files to
# record. The logs come from that release's simulator, from its drawn commands, and from its file in released-log/, such as
# release_0_2.rs. A copy of the release gets two files that hand the first two out, and its test modules for `apply` are made
# public. The script knows the sources of release 0.10 and later. That of commit 1fc6f70 records 0.7 to 0.9, that of d62686a
# records 0.6, and that of 91b3bdd the earlier ones.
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
# The copy stays after a failure, so that the next try compiles only the recorder.
work=$(realpath -m "${CARGO_TARGET_DIR:-target}")/released-log/$commit
core=$work/core
example=$core/sim/examples/released-log
if [ ! -d "$example" ]; then
  mkdir -p "$core/state/apply/random_tests"
  tests/parts/released-source.sh "$commit" "$work"
  echo 'pub mod committed;' >>"$core/sim/lib.rs"
  echo 'pub mod drawn;' >>"$core/state/apply/random_tests.rs"
  echo 'pub use apply::random_tests::drawn::drawn;' >>"$core/state/lib.rs"
  sed -i -z 's/#\[cfg(test)\]\nmod \(random_tests\|testkit\);/pub mod \1;/g' "$core/state/apply/mod.rs"
  sed -i 's/^\[dev-dependencies\]/&\nserde_bytes.workspace = true/' "$core/sim/Cargo.toml"
  # What was made public above has no documentation, and most of it is unused.
  sed -i '/^\[workspace.lints.rust\]/a warnings = "allow"' "$work/Cargo.toml"
  mkdir -p "$example"
fi
cp -p tests/parts/released-log/committed.rs "$core/sim/"
cp -p tests/parts/released-log/drawn.rs "$core/state/apply/random_tests/"
cp tests/parts/released-log/{main,choose,writer,release_*}.rs core/state/tests/released/format.rs "$example/"
cp "$written" "$example/introduced.rs"
(cd "$work" && env -u CARGO_TARGET_DIR CARGO_INCREMENTAL=0 cargo build --profile lanes --quiet --workspace --example released-log)
"$work/target/lanes/examples/released-log" "$folder"
rm -rf "$work"
