# The checks are in the scripts that this file calls, so that they also run on a developer's machine.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  # Advisories appear without a commit.
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

env:
  # The rust-version of Cargo.toml, with which the format and the lints are checked.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  # The tests that need root or Debian 12's packages are skipped here, and named. `.ci/run full` has them all.
  tests:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        steps: [format lints, pure sim, functional]
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: sudo apt-get update && sudo apt-get install -y tmux bind9-dnsutils shellcheck
      - run: tests/all.sh ${{ matrix.steps }}

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo install --locked cargo-deny
      - run: cargo deny --all-features check advisories

  packages:
    if: github.ref_type == 'tag'
    needs: tests
    # The Debian package needs a glibc at least as new as the one that it was built with.
    runs-on: ubuntu-22.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target aarch64-unknown-linux-gnu
      - run: sudo apt-get update && sudo apt-get install -y gcc-aarch64-linux-gnu libc6-dev-arm64-cross lld
      - run: packaging/package.sh dist
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: dist/
          if-no-files-found: error
