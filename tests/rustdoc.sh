#!/bin/sh
# Cargo's RUSTDOC for tests/lints.sh. `cargo test --doc` ignores `doctest = false`, and would read every crate once more.
# Selecting only the crates with examples would change the features of their dependencies, and compile those again.
if grep -qsx 'doctest = false' "${CARGO_MANIFEST_DIR:-.}/Cargo.toml"; then exit 0; fi
exec rustdoc "$@"
