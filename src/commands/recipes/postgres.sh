#!/bin/bash
# Runs one member of a replicated PostgreSQL. The argument names an action_ function below.
#
# The state folder holds the database in pg/, and these marks:
#   repair    `rewind` or `clone`: what the next start has to do before the member can follow the primary
#   rewound   the term in which the data were rewound; removed once they are consistent again
#   replayed  the WAL file, and the bytes of it, that the member had replayed when it began to follow a newer timeline
set -euo pipefail
shopt -s inherit_errexit nullglob
umask 077

state=$QUORATE_STATE_DIR
export PGDATA=$state/pg PGHOST=$PWD PGPORT=$PORT PGDATABASE=postgres PGCONNECT_TIMEOUT=2 LC_ALL=C
# Settings that users make for their own sessions must not change the hooks' statements.
export PGOPTIONS='-c search_path=pg_catalog -c statement_timeout=0'

has_data() { [ -e "$PGDATA/PG_VERSION" ]; }

if has_data; then
  read -r version <"$PGDATA/PG_VERSION"
  PATH=/usr/lib/postgresql/$version/bin:$PATH
else
  for server in /usr/lib/postgresql/??/bin/postgres; do PATH=${server%/*}:$PATH; done
fi

primary="host=${QUORATE_PRIMARY_HOST:-} port=${QUORATE_PRIMARY_PORT:-} user=quorate connect_timeout=2"
primary+=" keepalives_idle=2 keepalives_interval=1 tcp_user_timeout=10000"
export PGPASSFILE=$PWD/pgpass

fail() { echo "$*" >&2; exit 1; }
# Replication connections have a limit of their own, so they work when clients have taken all others.
sql() { psql -XAtqw -F ' ' -v ON_ERROR_STOP=1 -v VERBOSITY=terse -d replication=database "$@"; }
sql_on_primary() { sql -d "$primary replication=database" "$@"; }
mark() { echo "$2" >"$state/$1"; sync "$state/$1" "$state"; }
lsn_to_number() { echo $((16#${1%/*} << 32 | 16#${1#*/})); }

read_password() {
  IFS= read -r password <password || true
  password=${password%$'\r'}
  password=${password#$'\xef\xbb\xbf'}
  [ -n "$password" ] || fail "the first line of the password configuration is empty"
}

# Prints a statement that waits up to two seconds for a condition, and else fails with a message.
await_sql() {
  echo "do \$\$ begin for attempt in 1..400 loop
    if $1 then return; end if; perform pg_sleep(0.005), pg_stat_clear_snapshot();
  end loop; raise '$2'; end \$\$"
}

# Unless the arguments say otherwise, the server receives from nobody and acknowledges no commit.
write_role() {
  [ ! -e detached ] || rm detached
  printf '%s\n' "primary_conninfo = ''" "synchronous_standby_names = 'nobody'" "$@" >role.new
  mv role.new role.conf
}

reload() {
  local pid
  read -r pid 2>/dev/null <"$PGDATA/postmaster.pid" || fail "PostgreSQL has not started yet"
  kill -HUP "$pid"
}

# Each promotion begins a timeline, and a comment in its history file names the term. Replicas and later timelines inherit
# the comment, and no restore of a dump can remove it. The random part tells two members' timelines with one number apart.
stamp_timeline() {
  local files=("$PGDATA"/pg_wal/*.history)
  if ((${#files[@]})) && [[ $(tail -n 1 "${files[-1]}") != '#'* ]]; then
    echo "# $1 $(</proc/sys/kernel/random/uuid)" >>"${files[-1]}"
    sync "${files[-1]}"
  fi
}

# Prints the last term in the history on standard input.
find_term() { awk '$1 == "#" && $2 == "term" { term = $3 } END { print term == "" ? 0 : term }'; }

# A member is in a term once replay has reached its timeline. The argument is a query for a reason to fail instead.
print_position() {
  local answer timeline lsn history=/dev/null
  answer=$(sql -c IDENTIFY_SYSTEM ${1:+-c "$1"}) || return
  [[ $answer != *$'\n'* ]] || fail "${answer#*$'\n'}"
  read -r _ timeline lsn _ <<<"$answer"
  ((timeline == 1)) || printf -v history '%s/pg_wal/%08X.history' "$PGDATA" "$timeline"
  answer=$(find_term <"$history")
  echo "$answer $(lsn_to_number "$lsn")"
}

# Sets the variables their_*. Fails unless the primary of this term answers.
inspect_primary() {
  [ -n "${QUORATE_PRIMARY_HOST:-}" ] || return
  local answer
  answer=$(sql_on_primary <<'SQL'
IDENTIFY_SYSTEM \gset
select :'systemid', :timeline, min(right(name, 16)), max(size) from pg_ls_waldir() where name ~ '^[0-9A-F]{24}$';
TIMELINE_HISTORY :timeline;
SQL
  ) || return
  read -r their_system their_timeline their_oldest_segment their_segment_size <<<"$answer"
  their_history=${answer#*.history }
  [ "$(find_term <<<"$their_history")" = "$QUORATE_TERM" ]
}

# The old data stay until the new ones are complete.
install_new_data() {
  touch "$state/new/standby.signal"
  rm -f "$state/replayed"
  [ ! -e "$PGDATA" ] || mv "$PGDATA" "$state/old"
  mv "$state/new" "$PGDATA"
  sync "$state"
  rm -rf "$state/repair" "$state/rewound" "$state/old"
}

# A copy answers queries only once it has replayed all that the primary had when the copy ended. That includes every
# commit that this member ever confirmed, so a member that can tell its position may be counted.
clone() {
  echo "cloning the primary at $QUORATE_PRIMARY_HOST" >&2
  if pg_basebackup -w -d "$primary" -D "$state/new" --checkpoint=fast --no-manifest 2>clone-errors; then
    install_new_data
  else
    tee "clone-errors-$QUORATE_TERM" <clone-errors >&2
    rm -rf "$state/new"
  fi
}

rewind() {
  echo "rewinding to the history of the primary at $QUORATE_PRIMARY_HOST" >&2
  # pg_rewind takes each side's timeline from its last checkpoint.
  sql_on_primary -c checkpoint || return 0
  local files=(00000001.history "$PGDATA"/pg_wal/*.history)
  local newest=$((16#$(basename "${files[-1]}" .history)))
  if ! grep -q "checkpoint's TimeLineID: *$newest$" <<<"$(pg_controldata)"; then clone; return; fi
  # An interrupted rewind destroys this copy, so its commits have to be on enough other members first.
  local copies="(select count(*) from pg_stat_replication where state = 'streaming' and application_name like 'member%')"
  if ! sql_on_primary -c "$(await_sql "$copies >= $QUORATE_SYNC" 'too few replicas for a rewind')"; then clone; return; fi
  # Half-rewound data are useless, so they are out of the server's sight meanwhile.
  mv "$PGDATA" "$state/new"
  rm -f "$state/replayed"
  mark rewound "$QUORATE_TERM"
  if pg_rewind --no-ensure-shutdown -D "$state/new" --source-server="$primary" && [ -e "$state/new/backup_label" ]; then
    mv "$state/new" "$PGDATA"
    rm "$state/repair"
  else
    rm -rf "$state/new"
    clone
  fi
}

# A replica receives the first file of a new timeline from its beginning again. If it stops in the middle of that, the
# incomplete file hides commits that it has confirmed. The files of both timelines begin alike, so a copy mends this.
complete_first_segments() {
  local name bytes file
  read -r name bytes 2>/dev/null <"$state/replayed" && [ -e "$PGDATA/pg_wal/$name" ] || return 0
  for file in "$PGDATA"/pg_wal/????????"${name:8}"; do
    [[ ${file##*/} > $name ]] || continue
    dd if="$PGDATA/pg_wal/$name" of="$file" bs=1M count="$bytes" iflag=count_bytes conv=notrunc,fsync status=none
  done
}

action_prepare() {
  command -v postgres >/dev/null || fail "PostgreSQL is not installed; run: apt install postgresql${version:+-$version}"
  read_password
  password=${password//\\/\\\\}
  echo "*:*:*:quorate:${password//:/\\:}" >pgpass
  echo quorate >locked-out
  write_role
  rm -f clone-errors*
  if [ ! -e "$PGDATA" ] && [ -e "$state/old" ]; then mv "$state/old" "$PGDATA"; fi
  rm -rf "$state/old"
  # The lock files of a killed server may name a process id that is in use again.
  rm -rf "$state/new" "$PGDATA/postmaster.pid" "$PGDATA/promote" ".s.PGSQL.$PORT.lock"
  complete_first_segments
  if ! has_data || [ -e "$state/rewound" ] || grep -qs clone "$state/repair"; then
    if inspect_primary; then clone; fi
  elif [ -e "$state/repair" ] && inspect_primary; then
    rewind
  fi
}

action_run() {
  trap 'exit 0' INT
  until has_data; do sleep 0.1; done
  stamp_timeline unfinished
  touch "$PGDATA/standby.signal"
  unset PGOPTIONS LC_ALL
  # After a crash the server has to exit. It would otherwise continue as a primary without an election.
  exec postgres -k "\"$PWD\"" -p "$PORT" -c config_file="$PWD/postgresql.conf" -c hba_file="$PWD/pg_hba.conf" \
    -c cluster_name="$QUORATE_SLOT" -c restart_after_crash=off -c hot_standby=on
}

# A server that is still recovering rejects connections, with exit code 1, and must be left to finish.
action_alive() { pg_isready --timeout=4 || [ $? = 1 ]; }

action_init() {
  if has_data; then return; fi
  read_password
  rm -rf "$state/new"
  # shellcheck disable=SC2086
  initdb -D "$state/new" --data-checksums --auth=reject --no-instructions --pwfile=<(printf '%s\n' "$password") ${INITDB_OPTIONS:-} >&2
  postgres --single -j -D "$state/new" -c exit_on_error=on -c log_min_error_statement=panic postgres >/dev/null <<SQL
create role quorate login replication in role pg_checkpoint, pg_monitor password '${password//\'/\'\'}';
grant execute on function pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), pg_read_binary_file(text),
  pg_read_binary_file(text, bigint, bigint, boolean) to quorate;
SQL
  install_new_data
}

# Stops receiving, and waits until replay has run out of WAL. Queries that hold up replay are cancelled.
detach() {
  [ ! -e detached ] || return 0
  write_role 'max_standby_streaming_delay = 0' 'max_standby_archive_delay = 0'
  reload
  local idle
  idle=$(await_sql "current_setting('primary_conninfo') = '' and not exists (select from pg_stat_wal_receiver)
    and exists (select from pg_stat_activity where wait_event = 'RecoveryRetrieveRetryInterval')" 'replay has not finished')
  # The receiver may store more WAL as it exits. The second reload wakes replay to look for that.
  sql -c 'select pg_wal_replay_resume()' -c "$idle" \
    -c 'select pg_reload_conf(), pg_sleep(0.2) where pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn()' -c "$idle" >/dev/null
  : >detached
}

action_position() {
  if ! has_data; then echo empty; return; fi
  if [ -e "$state/rewound" ] && ! pg_isready -q; then
    write_role
    reload
    fail "the data were rewound, and are not consistent yet"
  fi
  detach
  rm -f "$state/rewound"
  print_position
}

action_promote() {
  local member names='' wanted=''
  # The names include the term, so a replica counts only after `follow` has compared the histories.
  for member in $QUORATE_MEMBERS; do
    [ "$member" = "$QUORATE_MEMBER" ] || names+="${names:+, }member${member}_term$QUORATE_TERM"
  done
  ((QUORATE_SYNC == 0)) || wanted="ANY $QUORATE_SYNC ($names)"
  rm -f "$state/repair" "$state/rewound"
  write_role "synchronous_standby_names = '$wanted'"
  reload
  sql -c "$(await_sql "current_setting('synchronous_standby_names') = '$wanted'" 'ALTER SYSTEM overrides synchronous_standby_names')" \
    -c 'select pg_promote(false) where pg_is_in_recovery()' \
    -c "$(await_sql 'not pg_is_in_recovery()' 'the promotion has not finished')" >/dev/null
  stamp_timeline "term $QUORATE_TERM"
  echo nobody >locked-out
  reload
}

restart_to() {
  # A clone is hard work for the primary, so a failed one is not repeated at once.
  local errors=clone-errors-$QUORATE_TERM
  if [ -e "$errors" ] && ((EPOCHSECONDS - $(stat -c %Y "$errors") < 20)); then
    fail "cloning the primary failed: $(grep -m 1 error "$errors")"
  fi
  echo "restarting to $1: $2" >&2
  mark repair "$1"
  exit 10
}

require_primary() {
  inspect_primary 2>primary-errors || fail "the primary of term $QUORATE_TERM does not answer: $(head -n 1 primary-errors)"
}

# Returns if this member's WAL is a prefix of the primary's, and the primary still has the rest.
compare_with_primary() {
  local files=(/dev/null "$PGDATA"/pg_wal/*.history)
  local answer system timeline replayed fork
  answer=$(sql -c IDENTIFY_SYSTEM -c "select pg_last_wal_replay_lsn() - '0/0'")
  { read -r system timeline _; read -r replayed; } <<<"$answer"
  require_primary
  if [ "$system" != "$their_system" ]; then
    [ "$(find_term <"${files[-1]}")" = 0 ] ||
      fail "this member holds another database; to put it aside, run: quorate state $QUORATE_SLOT --empty"
    restart_to clone "the database was created on another member"
  fi
  # pg_rewind could mistake such a timeline for one of the primary's, and see nothing to do.
  [[ $their_history == "$(<"${files[-1]}")"* ]] || restart_to clone "the primary does not know this member's timeline"
  if ((replayed < (16#${their_oldest_segment:0:8} << 32) + 16#${their_oldest_segment:8} * their_segment_size)); then
    restart_to clone "the primary no longer has the WAL that this member needs"
  fi
  if ((timeline != their_timeline)); then
    fork=$(awk -v timeline="$timeline" '$1 == timeline { print $2 }' <<<"$their_history")
    ((replayed <= $(lsn_to_number "${fork:-0/0}"))) || restart_to rewind "this member has WAL that the primary lacks"
    printf -v answer '%08X%08X%08X' "$timeline" $((replayed >> 32)) $((replayed % (1 << 32) / their_segment_size))
    mark replayed "$answer $((replayed % their_segment_size))"
  fi
}

action_follow() {
  if ! has_data; then
    require_primary
    restart_to clone "this member has no data"
  fi
  if grep -q "_term$QUORATE_TERM'" role.conf && (action_status) >/dev/null 2>&1; then
    rm -f "$state/rewound"
    return
  elif [ -e "$state/rewound" ] && ! pg_isready -q; then
    # Rewound data need more WAL, from the same primary, before the server answers.
    [ "$(<"$state/rewound")" = "$QUORATE_TERM" ] || restart_to clone "the primary changed during a rewind"
  else
    detach
    rm -f "$state/rewound"
    compare_with_primary
  fi
  rm -f "$state/repair"
  write_role "primary_conninfo = '$primary application_name=member${QUORATE_MEMBER}_term$QUORATE_TERM'"
  reload
  sql -c "$(await_sql "exists (select from pg_stat_wal_receiver where status = 'streaming')" 'replication has not started')"
  rm -f "$state/rewound"
}

action_status() {
  print_position "select 'this member is not connected to the primary' from pg_stat_get_wal_receiver()
    where pg_is_in_recovery() and coalesce(status, 'starting') = 'starting'"
}

"action_$1"
