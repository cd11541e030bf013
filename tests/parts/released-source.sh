#!/usr/bin/env bash
# Unpacks the sources of a release, so that Cargo builds them with the dependencies that this checkout has compiled:
# released-source.sh COMMIT FOLDER. Build there with --workspace and a test or an example, which selects the same features.
set -euo pipefail
cd "$(dirname "$0")/../.."
commit=$1
source=$2
mkdir -p "$source"
git archive "$commit" | tar x -m -C "$source"
# Only with the same profiles does Cargo take the dependencies that are already compiled.
sed -i '/^\[profile\./,$d' "$source/Cargo.toml"
# The release's own crates are not optimised, because that would take longer than the tests that run them.
sed -n '/^\[profile\./,$p' Cargo.toml | sed '/^quorate-/d' >>"$source/Cargo.toml"
# The same holds for features. Today's dependencies turn on these two, and without them Cargo would compile rustls, tonic
# and about 75 more again for 0.5. A build should compile only the release's own crates, and openraft, which uses one of them.
# If it compiles more, add the missing features here.
cat >>"$source/Cargo.toml" <<'TOML'
[target.'cfg(unix)'.dev-dependencies]
typenum = { version = "1", features = ["const-generics"] }
zeroize = { version = "1", features = ["derive"] }
TOML
tests/parts/copy-dependencies.sh "${CARGO_TARGET_DIR:-target}" "$source/target"
