#!/usr/bin/env bash
# Unpacks the standard library for arm64 that belongs to Debian's rustc-web, and prints the folder to give to `--sysroot`.
# The package is not installed, because that would add a second architecture to the host.
set -euo pipefail
version=$(dpkg-query -W -f '${Version}' rustc-web)
folder=${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/arm64-$version
if [ ! -e "$folder/.done" ]; then
  [ "${1:-}" != --built ] || exit 1
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir -p "$work"/{lists/partial,cache} "$folder"
  apt=(apt-get -qq -o APT::Sandbox::User=root -o APT::Architecture=arm64 -o APT::Architectures::=arm64
    -o Dir::State::Lists="$work/lists" -o Dir::Cache="$work/cache")
  "${apt[@]}" update >&2
  (cd "$work" && "${apt[@]}" download "libstd-rust-web-dev:arm64=$version" >&2)
  dpkg-deb -x "$work"/libstd-rust-web-dev_*.deb "$folder"
  touch "$folder/.done"
fi
echo "$folder/usr"
