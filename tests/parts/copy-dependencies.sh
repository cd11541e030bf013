#!/usr/bin/env bash
# Copies the compiled dependencies, if there are any, from one of Cargo's target folders to another:
# copy-dependencies.sh FROM TO. Cargo uses only those that fit its compiler, profile and features.
set -euo pipefail
from=$1/lanes
to=$2/lanes
[ -d "$from/build" ] && [ ! -e "$to/build" ] || exit 0
# Cargo holds this lock while it writes to the folder, as it does when the lints run beside this script.
if [ -e "$from/.cargo-build-lock" ]; then exec 9<"$from/.cargo-build-lock" && flock --shared 9; fi
rm -rf "$to/build.part"
mkdir -p "$to/build.part"
# Cargo knows a workspace's own crates by name and version alone, and would tell those of two checkouts apart only by the
# times of their files. So they are left out, and Cargo builds them, and the code made of proto/, again.
find "$from/build" -mindepth 1 -maxdepth 1 -not -name 'quorate*' -not -name base2histogram -print0 |
  xargs -0 -r cp -a --reflink=auto -t "$to/build.part"
# The name comes last, so that Cargo trusts nothing of a copy that was interrupted.
mv "$to/build.part" "$to/build"
