#!/usr/bin/env bash
# Fills a folder with the image busybox, some files of the site's hosts, and their libraries: site-image.sh FOLDER PATTERN..
set -euo pipefail
site=$("$(dirname "$0")/site-root.sh")
mkdir -p "$1"
tar -C "$1" -xf "$site/images/busybox.tar"
chroot "$site/host" bash -euo pipefail -s "${@:2}" <<'FILES' | tar -C "$1" --keep-directory-symlink -x
{
  find -L $@ -type f ! -path '*/config-3*'
  { find -L $@ -type f \( -perm -100 -o -name '*.so' \) -exec ldd {} + 2>&1 || true; } | sed -n 's|^\t[^/]*\(/[^ ]*\) .*|\1|p'
} | sort -u | cut -c 2- | tar -c --dereference --files-from -
FILES
