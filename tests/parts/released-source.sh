#!/usr/bin/env bash
# Unpacks the sources of a release, with a profile `lanes` that compiles quickly: released-source.sh COMMIT FOLDER.
# A release keeps the versions of its own Cargo.lock, because they decide how it talks and what it stores.
set -euo pipefail
cd "$(dirname "$0")/../.."
commit=$1
source=$2
mkdir -p "$source"
git archive "$commit" | tar x -m -C "$source"
sed -i '/^\[profile\./,$d' "$source/Cargo.toml"
# Only what a node needs to keep its heartbeats is optimised. More would take longer than the tests that run the program.
{
  cat <<PROFILES
[profile.lanes]
inherits = "dev"
debug = false
debug-assertions = false
lto = "off"
[profile.lanes.package]
openraft = { opt-level = 1, debug-assertions = true }
PROFILES
  printf '%s = { opt-level = 1 }\n' bytes h2 http hyper memchr miniz_oxide parking_lot{,_core} rustls serde_json tokio{,-rustls,-util} tonic
  printf '%s = { opt-level = 3 }\n' crypto-bigint elliptic-curve p256 primeorder ring sha2
} >>"$source/Cargo.toml"
