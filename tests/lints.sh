#!/usr/bin/env bash
# The step `lints` of tests/all.sh: clippy, shellcheck, ruff, mypy, licences, and the examples in the documentation. The
# arguments go to Cargo.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/parts/list.sh
source tests/parts/list.sh

cargo clippy --profile lanes "$@" --all-targets --quiet -- -D warnings
if has_shellcheck; then
  find . -name target -prune -o -name '*.sh' -exec shellcheck --external-sources .ci/run packaging/{postinst,prerm,postrm} {} +
fi
if has_linters; then
  "$(tests/parts/foreign.sh linters --built)/ruff" check --quiet --no-cache --select E,F,B --line-length 130 configs packaging sdk tests
  "$(tests/parts/foreign.sh linters --built)/mypy" --strict --cache-dir /dev/null sdk/python/{quorate,qcluster}
fi
# Without cargo-deny, tests/tidy checks the licences and sources.
if has_deny; then
  cargo deny --all-features --offline check --hide-inclusion-graph licenses bans sources
fi
RUSTDOC=$PWD/tests/rustdoc.sh cargo test --profile lanes "$@" --doc --quiet
