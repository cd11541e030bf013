#!/bin/bash
# Runs one member of a replicated Redis. The argument names an action_ function below.
#
# Redis forgets its offset when it restarts, and FLUSHALL would remove a term that was kept in a key. So two files say
# what the data are:
#   position    in the state folder: what the data on disk are sure to include; `unknown` while a primary may replace them
#   following   only for this run: the primary's term and first offset, and this member's earlier replication id and position
set -euo pipefail
shopt -s inherit_errexit
umask 077

state=$QUORATE_STATE_DIR
# A primary syncs each write before it replies, so after a crash it has all confirmed writes of its term.
whole_term=9223372036854775807
declare -A info

fail() { echo "$*" >&2; exit 1; }
ask() { redis-cli -e -s redis.sock "$@"; }
ask_primary() { timeout 2 redis-cli -e -h "$QUORATE_PRIMARY_HOST" -p "$QUORATE_PRIMARY_PORT" "$@"; }
digest() { printf %s "$1" | sha256sum | cut -d ' ' -f 1; }

IFS= read -r password <password || true
password=${password%$'\r'}
export REDISCLI_AUTH=${password#$'\xef\xbb\xbf'}

# Fills `info` by the command in the arguments.
read_info() {
  local text key value
  text=$("$@" info replication persistence)
  info=()
  while IFS=: read -r key value; do info[${key:-none}]=$value; done <<<"${text//$'\r'/}"
  [ "${info[loading]:-}" = 0 ] || fail "Redis has not loaded its data yet"
}

record_position() {
  echo "$1" >"$state/position.new"
  sync "$state/position.new"
  mv "$state/position.new" "$state/position"
  sync "$state"
}

# After a full copy, the data are only in memory until Redis has written a new append-only file.
is_on_disk() {
  [ "${info[aof_enabled]} ${info[aof_rewrite_scheduled]}" = '1 0' ] && [ ! -e "$state/appendonlydir/temp-appendonly.aof.incr" ]
}

# A stop must not record a position while a hook changes the role.
lock() { exec 9>lock; flock 9; }

# REPLICAOF NO ONE would make a primary. Nothing can listen on port 0.
detach() {
  ask replicaof 127.0.0.1 0 >/dev/null
  read_info ask
}

print_replica_position() {
  if [ ! -e following ]; then
    if [ -e "$state/position" ]; then cat "$state/position"; else echo empty; fi
    return
  fi
  local term first_offset earlier_id earlier_position
  read -r term first_offset earlier_id earlier_position <following
  if [ "${info[aof_enabled]}" = 0 ]; then
    # Redis dropped its data for a full copy, and failed to load that.
    echo unknown
  elif [ "${info[master_replid]}" != "$earlier_id" ] && ((info[master_repl_offset] >= first_offset)); then
    # A replica takes the primary's id at once, but is in the term only when it has all that came before.
    echo "$term ${info[master_repl_offset]}"
  else
    echo "$earlier_position"
  fi
}

action_prepare() {
  command -v redis-server >/dev/null || fail "Redis is not installed; run: apt install redis-server"
  [ -n "$REDISCLI_AUTH" ] || fail "the first line of the password configuration is empty"
  rm -f following "$state"/temp-* "$state"/appendonlydir/temp-*
  # A position says nothing once the data have been removed.
  [ -e "$state/appendonlydir/appendonly.aof.manifest" ] || rm -f "$state/position"
  # The hooks rely on these settings, so they come last.
  cat redis.conf - >running.conf <<CONF

port $PORT
unixsocket "$PWD/redis.sock"
dir "$state"
user default on #$(digest "$REDISCLI_AUTH") ~* &* +@all
replicaof 127.0.0.1 0
replica-read-only yes
repl-backlog-ttl 0
appendonly yes
appendfsync always
no-appendfsync-on-rewrite no
save ""
CONF
}

action_run() {
  trap 'bash "$0" stop || kill -KILL $!; wait $!; exit' HUP
  redis-server "$PWD/running.conf" &
  wait $!
}

# Records the exact position, so that a replica that has caught up can take over, and this member counts after its restart.
action_stop() {
  lock
  read_info ask
  if [ "${info[role]}" = master ]; then
    ask client pause 86400000 write >/dev/null
    read_info ask
    record_position "$(cut -d ' ' -f 1 "$state/position") ${info[master_repl_offset]}"
  else
    detach_and_record >/dev/null
  fi
  ask shutdown force
}

# An error, such as LOADING, is an answer too.
action_alive() { redis-cli -s redis.sock ping; }

action_init() {
  lock
  read_info ask
  [ "$(print_replica_position)" != empty ] || record_position '0 0'
}

detach_and_record() {
  detach
  local position
  position=$(print_replica_position)
  if [ -e following ] && is_on_disk; then record_position "$position"; fi
  echo "$position"
}

action_position() {
  lock
  detach_and_record
}

action_promote() {
  lock
  ask config set appendonly yes min-replicas-to-write "$QUORATE_SYNC" >/dev/null
  read_info ask
  is_on_disk || fail "Redis is still writing its append-only file"
  rm -f following
  record_position "$QUORATE_TERM $whole_term"
  ask replicaof no one >/dev/null
  # Replicas log in as this user, which ends with the process. So they never copy from a restarted or emptied server.
  ask acl setuser "term-$QUORATE_TERM" on +psync +replconf +ping +info >/dev/null
}

# WAIT counts every replica, but an election asks only the term's members. So a member that `scale` added stays detached,
# and refuses reads, until the switchover that admits it.
is_member() { [[ " $QUORATE_MEMBERS " == *" $QUORATE_MEMBER "* ]]; }

action_follow() {
  lock
  if ! is_member; then
    detach
    ask config set replica-serve-stale-data no >/dev/null
    return
  fi
  local user=term-$QUORATE_TERM secret first_offset position
  secret=$(digest "$user $REDISCLI_AUTH")
  printf '>%s' "$secret" | ask_primary -x acl setuser "$user" >/dev/null || fail "cannot log in to the primary at $QUORATE_PRIMARY_HOST"
  if ! grep -qs "^$QUORATE_TERM " following; then
    REDISCLI_AUTH=$secret read_info ask_primary --user "$user"
    first_offset=$((info[second_repl_offset] - 1))
    detach
    position=$(print_replica_position)
    echo "$QUORATE_TERM $first_offset ${info[master_replid]} $position" >following.new
    mv following.new following
  fi
  record_position unknown
  printf %s "$secret" | ask -x config set replica-serve-stale-data yes masteruser "$user" masterauth >/dev/null
  ask replicaof "$QUORATE_PRIMARY_HOST" "$QUORATE_PRIMARY_PORT" >/dev/null
}

action_status() {
  read_info ask
  if [ "$QUORATE_ROLE" = primary ]; then
    [ "${info[role]}" = master ] || fail "a client made this primary a replica; run: quorate switchover $QUORATE_SERVICE"
    echo "$QUORATE_TERM ${info[master_repl_offset]}"
  elif ! is_member; then
    echo "$QUORATE_TERM 0"
  else
    [ "${info[master_link_status]:-}" = up ] || fail "this member is not in sync with the primary"
    print_replica_position
  fi
}

"action_$1"
