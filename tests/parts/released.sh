#!/usr/bin/env bash
# The program of a release, built once a machine from this repository's history: released.sh [COMMIT] prints its path.
#   released.sh --built [COMMIT]    the same, but fails where it is not built yet
#   released.sh --commit            which commit that is
# It takes what this checkout has compiled of its dependencies: run it after `cargo test --workspace --no-run`.
set -euo pipefail
cd "$(dirname "$0")/../.."

# Release 0.5.0, which tests/compat runs against: every later one has to understand all that it stored, said and was told.
released=fadb62b3772976778510ddffcb6ea8b455f80e03

only=
case "${1:-}" in
  --commit) echo "$released" && exit ;;
  --built) only=built && shift ;;
esac
commit=${1:-$released}
[ "${#commit}" = 40 ] || commit=$(git rev-parse "$commit^{commit}")
folder="${QUORATE_PARTS:-/var/tmp/quorate-test-parts}/released/$commit"
[ -e "$folder/.done" ] && { echo "$folder/quorate"; exit 0; }
[ -z "$only" ] || exit 1
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
  echo "released.sh: commit $commit is not in this repository's history; fetch all of it" >&2
  exit 1
fi
mkdir -p "$folder"
exec 8>"$folder.lock"
flock 8
[ -e "$folder/.done" ] && { echo "$folder/quorate"; exit 0; }
rm -rf "$folder"
mkdir -p "$folder/source/target/debug/deps"
trap 'rm -rf "$folder/source"' EXIT
git archive "$commit" | tar x -m -C "$folder/source"
# Only with the same profiles does Cargo take the dependencies that are already compiled.
sed -i '/^\[profile\./,$d' "$folder/source/Cargo.toml"
# Of the optimised crates of this workspace, the release has only quorate-gossip. Cargo would warn about the others.
sed -n '/^\[profile\./,$p' Cargo.toml | sed '/^quorate-gossip /b; /^quorate-/d' >>"$folder/source/Cargo.toml"
# The same holds for features. Today's dependencies turn on these two, and without them Cargo would compile rustls, tonic
# and about 75 more again. This script should compile only the release's own crates, and openraft, which uses one of them.
# If it compiles more, add the missing features here.
cat >>"$folder/source/Cargo.toml" <<'TOML'
[target.'cfg(unix)'.dev-dependencies]
typenum = { version = "1", features = ["const-generics"] }
zeroize = { version = "1", features = ["derive"] }
TOML
compiled="${CARGO_TARGET_DIR:-target}/debug"
if [ -d "$compiled/.fingerprint" ]; then
  cp -a --reflink=auto "$compiled"/{build,.fingerprint} "$folder/source/target/debug/"
  find "$compiled/deps" -maxdepth 1 -type f \( -name 'lib*' -o -name '*.d' \) -not -name '*quorate*' -print0 |
    xargs -0 -r cp -a --reflink=auto -t "$folder/source/target/debug/deps"
  # Cargo knows a workspace's own crates by name and version alone, and would tell the release's from this checkout's only
  # by the times of their files. Without these records it has to build them, and the code made of proto/, again.
  rm -rf "$folder/source/target/debug"/{build,.fingerprint}/{quorate,base2histogram}-*
fi
# With a test as well, since that makes the dependencies those of the tests here.
build=(env -u CARGO_TARGET_DIR CARGO_INCREMENTAL=0 cargo test --no-run --workspace --test tidy)
(cd "$folder/source" && { "${build[@]}" --offline || "${build[@]}"; }) >&2
mv "$folder/source/target/debug/quorate" "$folder/quorate"
touch "$folder/.done"
echo "$folder/quorate"
