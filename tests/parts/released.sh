#!/usr/bin/env bash
# The program of a release, built once a machine from this repository's history: released.sh [RELEASE] prints its path.
#   released.sh --built [RELEASE]     the same, but fails where it is not built yet
#   released.sh --commit [RELEASE]    which commit that is
# RELEASE is `last` (the default), `previous`, `keepers`, `middle`, `oldest` or a commit.
set -euo pipefail
cd "$(dirname "$0")/../.."

# Release 0.13, which tests/compat upgrades from: every later one has to understand all that it stored, said and was told.
# Its program calls itself 0.13.0-dev.
last=61b3ed5dcd762796de116a32d1d8d883bfb77ded
# Release 0.12.0, the one before it, whose scripts, files and backups are tried too.
previous=34bfea40bfcede558f155e6e9b68e07e546e60f9
# Release 0.11.0, the last whose Compose projects keep their volumes in one of their services. Only long tests need it.
keepers=a914a9149ff40c007dee5005064b4004f1c2067e
# Release 0.8.0, the last whose clients do not name their level and whose database recipes are shell scripts.
middle=f821d4d828e35d74a9e418bb15eb8ba89d734cf0
# Release 0.5.0, the oldest whose command line and gRPC clients tests/compat runs against today's nodes.
oldest=fadb62b3772976778510ddffcb6ea8b455f80e03

only=
case "${1:-}" in --commit | --built) only=$1 && shift ;; esac
case "${1:-last}" in
  last) commit=$last ;;
  previous) commit=$previous ;;
  keepers) commit=$keepers ;;
  middle) commit=$middle ;;
  oldest) commit=$oldest ;;
  *) commit=$(git rev-parse "$1^{commit}") ;;
esac
[ "$only" != --commit ] || { echo "$commit"; exit 0; }
folder="${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/released/$commit"
[ -e "$folder/.done" ] && { echo "$folder/quorate"; exit 0; }
[ -z "$only" ] || exit 1
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
  echo "released.sh: commit $commit is not in this repository's history; fetch all of it" >&2
  exit 1
fi
mkdir -p "$folder"
# The releases have nearly the same dependencies, so they are built one at a time, and each takes those of the one before.
kept=${folder%/*}/dependencies
exec 8>"$kept.lock"
flock 8
[ -e "$folder/.done" ] && { echo "$folder/quorate"; exit 0; }
rm -rf "$folder"
trap 'rm -rf "$folder/source"' EXIT
tests/parts/copy-dependencies.sh "$kept" "$folder/source/target"
tests/parts/released-source.sh "$commit" "$folder/source"
build=(env -u CARGO_TARGET_DIR CARGO_INCREMENTAL=0 cargo build --profile lanes --quiet --bin quorate)
(cd "$folder/source" && { "${build[@]}" --offline || "${build[@]}"; }) >&2
mv "$folder/source/target/lanes/quorate" "$folder/quorate"
rm -rf "$kept"
tests/parts/copy-dependencies.sh "$folder/source/target" "$kept"
touch "$folder/.done"
echo "$folder/quorate"
