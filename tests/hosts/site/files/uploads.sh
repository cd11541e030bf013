#!/usr/bin/env bash
# Uploads to the blog, and checks that every media row has its file: uploads.sh prepare|upload|host|check|settle|restore
set -euo pipefail
shared=$(dirname "$(realpath "$0")")

site() { "$shared/site.sh" "$@"; }
quorate() { site on 1 quorate "$@"; }
media() { site outside curl -sS --fail-with-body --connect-timeout 1 -m 20 "$@" https://blog.example/media.php; }
fail() { echo "uploads: $*" >&2; exit 1; }
await() {
  local deadline=$((SECONDS + 300))
  until "$@"; do
    [ "$SECONDS" -lt "$deadline" ] || fail "timeout in $*; the last uploads: $(tail -n 3 "$shared/uploads.log")"
    sleep 1
  done
}

# Sets `rows`. A blog that does not answer may be asked again, but a row without its file ends the script.
check() {
  local answer lacking
  answer=$(media) || return 1
  read -r rows lacking <<<"$answer"
  [[ $rows =~ ^[0-9]+$ ]] || fail "the blog answers: $answer"
  [ -z "$lacking" ] || fail "rows lack their files: $lacking"
}
has_rows() { check && [ "$rows" -ge "$1" ]; }
await_uploads() {
  await check
  await has_rows $((rows + $1))
}
has_copy_since() { quorate -o json state blog | site on 1 jq -e ".items[0].standbys[0].taken_at > $1" >/dev/null; }

case ${1:-} in
  prepare)
    mkdir -p "$shared/backups"
    echo RESTIC_PASSWORD=site | quorate config put backup --secret -f -
    site on 1 cp /run/host/shared/{media.php,uploads.yaml} /srv/blog/
    quorate deploy -f /srv/blog/compose.yaml -f /srv/blog/uploads.yaml --wait --timeout 4m
    ;;
  upload)
    # No name is used twice, so a later upload cannot stand in for a lost file.
    while sleep 1; do
      # PHP's server takes one request at a time. On a busy machine, a queue without end would starve the check.
      [ "$(jobs -pr | wc -l)" -lt 4 ] || continue
      name=upload$(date +%s%N)
      media -F "file=@-;filename=$name.txt" <<<"$name" >>"$shared/uploads.log" 2>&1 &
    done
    ;;
  host) quorate -o json instances | site on 1 jq -er '[.items[] | select(.service == "blog-wordpress") | .node[-1:]][0]' ;;
  check)
    await check
    [ "$rows" -gt 0 ] || fail "all uploads are gone"
    echo "$rows rows have their files"
    ;;
  settle)
    # This is refused if no data were replaced.
    quorate state blog --keep || true
    # The standby has a copy that was made under uploads. The next death finds it at a drawn age.
    await has_rows 1
    [ "${2:-1}" != 1 ] || await has_copy_since "$(date +%s%3N)"
    RANDOM=$((${QUORATE_SEED:-0} + ${2:-0}))
    await_uploads $((3 + RANDOM % 12))
    ;;
  restore)
    site note restore of the blog
    quorate backups blog --now
    await_uploads 10
    quorate state blog --restore latest --confirm blog --wait --timeout 4m
    ;;
  *) fail "name one of prepare, upload, host, check, settle and restore" ;;
esac
