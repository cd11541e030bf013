# Every lane and every long form, once a week. CONTRIBUTING.md says what the runner needs.
name: Long tests

on:
  schedule:
    - cron: "17 1 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency: long-tests

env:
  # The same as in ci.yml.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  full:
    runs-on: [self-hosted, linux, x64]
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          # The earlier releases are built from the history.
          fetch-depth: 0
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: .ci/run full

  forms:
    runs-on: [self-hosted, linux, x64]
    timeout-minutes: 480
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: apt-get update && apt-get install -y gcc binutils python3 tmux curl openssl bind9-dnsutils
      # With libvirt there from the start, the tests are compiled only once.
      - run: source tests/parts/list.sh && { has_libvirt || install_libvirt; }
      - run: cargo build --locked --release --features libvirt --bin quorate
      - run: QUORATE_PROGRAM=target/release/quorate tests/long.sh all ${{ matrix.shard }}/${{ strategy.job-total }}
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: long-forms-${{ matrix.shard }}
          path: target/long/
