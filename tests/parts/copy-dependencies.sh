#!/usr/bin/env bash
# Copies the compiled dependencies, if there are any, from one of Cargo's target folders to another:
# copy-dependencies.sh FROM TO. Cargo uses only those that fit its compiler, profile and features.
set -euo pipefail
from=$1/lanes
to=$2/lanes
[ -d "$from/.fingerprint" ] || exit 0
# Cargo holds this lock while it writes to the folder, as it does when the lints run beside this script.
if [ -e "$from/.cargo-lock" ]; then exec 9<"$from/.cargo-lock" && flock --shared 9; fi
mkdir -p "$to/deps"
find "$from/deps" -maxdepth 1 -type f \( -name 'lib*' -o -name '*.d' \) -not -name '*quorate*' -print0 |
  xargs -0 -r cp -a --reflink=auto -t "$to/deps"
# The fingerprints come last, so that Cargo trusts nothing of a copy that was interrupted.
cp -a --reflink=auto "$from"/{build,.fingerprint} "$to/"
# Cargo knows a workspace's own crates by name and version alone, and would tell those of two checkouts apart only by the
# times of their files. Without these records it has to build them, and the code made of proto/, again.
rm -rf "$to"/{build,.fingerprint}/{quorate,base2histogram}-*
