#!/usr/bin/env bash
# Runs the tests of one crate while you work on it.
#
#   tests/crate.sh plan            all tests of quorate-plan
#   tests/crate.sh plan drain      those with `drain` in their names; further arguments go to `cargo nextest run`
#   tests/crate.sh quorate locks:: the tests of whole nodes and engines
#
# It shares what is compiled with tests/all.sh. `cargo test -p` would compile the dependencies again, with fewer features.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/parts/list.sh
source tests/parts/list.sh

[[ "${1:--}" != -* ]] || { sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2; exit 2; }
package=quorate-${1#quorate-}
[ "$1" != quorate ] || package=quorate
shift

# The binary's package is always selected, because it turns on all features. Only the named targets are built.
targets=$(cargo metadata --no-deps --format-version 1 | python3 -c '
import json, sys
packages = {package["name"]: package["targets"] for package in json.load(sys.stdin)["packages"]}
if sys.argv[1] not in packages:
    sys.exit(f"tests/crate.sh: there is no crate {sys.argv[1]}; there are: " + " ".join(sorted(packages)))
for target in packages[sys.argv[1]]:
    kind = target["kind"][0]
    if target["test"] and kind in ("lib", "bin", "test"):
        print("--lib" if kind == "lib" else f"--{kind}=" + target["name"])
' "$package")
mapfile -t targets <<<"$targets"
features=(--features quorate/system-tests)
if has_libvirt; then features+=(--features quorate/libvirt); fi
export RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/tests/rustc.sh}
# The tests of whole nodes run the examples of the SDK and the gossip library.
[ "$package" != quorate ] || cargo build --profile lanes --workspace --examples "${features[@]}"
exec cargo nextest run --cargo-profile lanes -p quorate -p "$package" "${targets[@]}" "${features[@]}" "$@"
