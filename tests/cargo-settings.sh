# shellcheck shell=bash
# How tests/all.sh and tests/long.sh call Cargo. Any other set of features or settings would be compiled again.

locked=()
if [ "${CI:-}" = true ]; then
  locked=(--locked)
  # Nobody attaches a debugger in CI, and a panic names its line without debug information.
  export CARGO_PROFILE_LANES_DEBUG=0
  # CI builds once, so incremental data would be wasted.
  export CARGO_INCREMENTAL=0
fi
export RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/tests/rustc.sh}
# shellcheck disable=SC2034 # The scripts that source this file read it, and add the feature libvirt where the host has that part.
cargo_flags=("${locked[@]}" --workspace --features system-tests)
