#!/usr/bin/env bash
# Builds test programs and lists them for nextest, for tests/all.sh: list-programs.sh FILE OPTION OF CARGO..
# Several steps may ask for the same list at once; the first one makes it. The lanes run from the list, so they never wait for
# Cargo's lock, which the lints may hold.
set -euo pipefail
list=$1
shift
exec 9>"$list.lock"
flock 9
[ ! -e "$list" ] || exit 0
cargo nextest list --cargo-profile lanes "$@" --cargo-quiet --list-type binaries-only --message-format json >"$list.part" 9>&-
mv "$list.part" "$list"
