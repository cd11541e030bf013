#!/usr/bin/env bash
# Unpacks the sources of a release, so that Cargo builds them with those of this checkout's compiled dependencies that fit:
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
# A release keeps the versions of its own Cargo.lock, because they decide how it talks and what it stores.
tests/parts/copy-dependencies.sh "${CARGO_TARGET_DIR:-target}" "$source/target"
