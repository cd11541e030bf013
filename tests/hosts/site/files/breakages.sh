#!/usr/bin/env bash
# What goes wrong on the site: breakages.sh list|cause NAME|status|mend|add-disk
#
# Each function break_NAME causes one breakage and says by `later` how to mend it. It may set `named` to words that the status
# has to contain, and name with `at_stake` the failover that the judge has to examine.
# shellcheck disable=SC2016 # The shells of the hosts expand these.
set -euo pipefail
shared=$(dirname "$(realpath "$0")")
front=10.61.1.50 database=10.61.2.50 named='' stake=null

site() { "$shared/site.sh" "$@"; }
on() { site on "$@"; }
quorate() { on 1 quorate "$@"; }
ask() { quorate -o json "$1" | on 1 jq -er "[$2][0]"; }
host_of() { ask instances ".items[] | select(.service == \"$1\") | .node[-1:]"; }
primary() { site holder $database; }
others() { seq 3 | grep -vx "$1"; }
postgres_file() { on 1 sh -c "echo /usr/lib/postgresql/*/$1"; }
# The nodes have default settings, which do not allow `quorate exec`.
psql() { on 1 timeout 60 "$(postgres_file bin/psql)" -XAt -d "host=$database user=postgres password=site" "$@"; }
sql() { for statement; do psql -c "$statement" || return; done; }
later() { echo "${*@Q}" >>"$shared/mending"; }
at_stake() { stake="[\"$1\", $2]"; }
retry() {
  local end=$((SECONDS + 120))
  until "$@"; do
    [ "$SECONDS" -lt "$end" ] || return 1
    sleep 1
  done
}

# These see only the processes of that host.
pid_of() { on "$1" pgrep --oldest --full "^[^ ]*$2"; }
signal() { [ "$3" -gt 1 ] && on "$1" kill "-$2" "$3"; }
pause() { # HOST PATTERN
  signal "$1" STOP "$(pid_of "$@")"
  later resume "$@"
}
resume() { signal "$1" CONT "$(pid_of "$@")" || true; }

drop() { site router nft "add rule ip provider cuts $* drop"; }
firewall() { # HOST RULE
  on "$1" nft "add table ip broken; add chain ip broken in { type filter hook prerouting priority -200; }; add rule ip broken in iifname != lo $2"
  later on "$1" nft destroy table ip broken
}
hide() { # HOST PATH
  on "$1" mv "$2" "$2.hidden"
  later on "$1" mv "$2.hidden" "$2"
}
occupy() { # HOST PORT
  on "$1" systemd-run --quiet --collect --unit stranger busybox httpd -p "$2" -f -h /srv
  later on "$1" systemctl stop stranger
}
alter_system() {
  sql "alter system set $1 = $2" 'select pg_reload_conf()'
  later sql "alter system reset $1" 'select pg_reload_conf()'
}
deploy() { quorate deploy -f - --wait --timeout 4m <<<"$1"; }

unroute() { # ADDRESS
  drop ip daddr "$1"
  named=$1
}
break_front_unrouted() { unroute $front; }
break_database_unrouted() { unroute $database; }
break_https_filtered() { drop tcp dport 443; named=:443; }
break_front_firewall() { firewall "$(host_of front)" 'tcp dport 443 drop'; named=:443; }
break_host_firewall() { firewall "$(host_of notes-web)" 'tcp dport 8081 reject with tcp reset'; named=:8081; }
break_backends_filtered() { for host in 1 2 3; do firewall "$host" 'tcp dport 8080 drop'; done; named=:8080; }
break_public_side_cut() { site cut public "$(host_of notes-web)"; named=10.61.1.; }
break_forwarding_off() {
  host=$(host_of notes-web)
  on "$host" sysctl -w net.ipv4.ip_forward=0
  later on "$host" sysctl -w net.ipv4.ip_forward=1
  named=:8081
}
break_application_hangs() { pause "$(host_of blog-wordpress)" 'php -S'; named=blog; }
break_its_database_hangs() { pause "$(host_of blog-db)" mariadbd; named=blog; }
break_unchecked_server_hangs() { pause "$(host_of notes-web)" 'httpd -f -p 8081'; named=notes; }
break_wrong_port() {
  # With --wait, the deploy itself would wait for an answer.
  quorate deploy -f - <<<'{name: typo, spec: {command: [/usr/bin/busybox, httpd, -f, -p, "8091"], port: 8090}}'
  later quorate delete typo --purge --yes
  named=:8090
}
break_front_supervisor_hangs() { pause "$(host_of front)" ' front-process'; }
break_proxy_stops_reloading() {
  host=$(host_of front)
  hide "$host" "$(on "$host" readlink "/proc/$(pid_of "$host" ' front-process')/cwd")/run/admin.sock"
  later quorate delete route --purge --yes
  # A route with a path needs a reload.
  quorate deploy -f - <<<'{name: route, replicas: 0, labels: {host: www.example/route}, spec: {command: [/usr/bin/true]}}'
  named='has not loaded'
}
break_packet_loss() { drop oifname private2 ip saddr != 10.61.2.4 numgen random mod 5 0; named='packets'; }
break_large_packets_vanish() { drop oifname private3 meta length gt 1280; named=MTU; }
break_large_packets_unsent() {
  host=$(primary)
  on "$host" nft 'add table ip broken; add chain ip broken out { type filter hook output priority 0; }
    add rule ip broken out oifname != lo meta length ge 1200 drop'
  later on "$host" nft destroy table ip broken
}
break_replication_filtered() { drop ip saddr != 10.61.2.4 tcp dport 5432; }

break_standby_port_taken() {
  home=$(host_of blog-wordpress)
  for host in $(others "$home"); do occupy "$host" 8082; done
  at_stake blog "$home"
  named=8082
}
break_standby_port_deployed() {
  deploy '{name: rival, replicas: 2, spec: {command: [/usr/bin/busybox, httpd, -f, -p, "8082"], port: 8082}}'
  later quorate delete rival --purge --yes
  at_stake blog "$(host_of blog-wordpress)"
  named=8082
}
break_standby_https_taken() {
  home=$(host_of front)
  for host in $(others "$home"); do occupy "$host" 443; done
  at_stake front "$home"
  named=443
}
break_standby_lacks_program() {
  home=$(host_of front)
  for host in $(others "$home"); do hide "$host" /usr/bin/caddy; done
  at_stake front "$home"
  named=caddy
}
break_images_pruned() {
  home=$(host_of blog-wordpress)
  for host in $(others "$home"); do on "$host" docker system prune --all --force; done
  at_stake blog "$home"
}

break_replicas_lack_extension() {
  sql 'create extension pg_trgm'
  later sql 'drop extension pg_trgm'
  file=$(postgres_file lib/pg_trgm.so)
  for host in $(others "$(primary)"); do hide "$host" "$file"; done
  at_stake commits "$(primary)"
  named=pg_trgm
}
break_collation_changed() {
  sql "create database \"it's sorted\" template template0 encoding utf8 locale_provider icu icu_locale 'en' collation_version '1'"
  later sql "drop database \"it's sorted\" with (force)"
  named=collation
}
break_package_upgraded() {
  file=$(postgres_file bin/postgres)
  version=$(on 2 "$file" --version | cut -d' ' -f3)
  on 2 env LC_ALL=C sed -i.before "s/${version/./\\.} (/${version%?}$(((${version: -1} + 1) % 10)) (/g" "$file"
  later on 2 mv "$file.before" "$file"
  named='is installed'
}
break_unsafe_role() {
  sql 'alter role postgres set synchronous_commit = off'
  later sql 'alter role postgres reset synchronous_commit'
  named=synchronous_commit
}
break_read_only() { alter_system default_transaction_read_only on; named=read_only; }
break_replicas_firewall() {
  for host in $(others "$(primary)"); do firewall "$host" 'tcp dport 5432 drop'; done
  at_stake commits "$(primary)"
  named=:5432
}
is_database_nearly_full() { [ "$(sql "select count(*) >= 90 from pg_stat_activity where usename = 'leak'")" = t ]; }
break_connections_leak() {
  sql "create role leak login password 'leak'"
  later sql "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'leak'" 'drop role leak'
  # Logins that arrive all at once time out or crowd one another out, and would leave connections free.
  on 1 systemd-run --quiet --collect --unit leak -E PGPASSWORD=leak sh -c \
    'while sleep 0.3; do "$0" -h "$1" -U leak postgres -c "select pg_sleep(900)" & done' "$(postgres_file bin/psql)" $database
  later on 1 systemctl stop leak
  retry is_database_nearly_full
  named=max_connections
}
break_database_unreadable() {
  sql 'create database app'
  later sql 'drop database app with (force)'
  oid=$(sql "select oid from pg_database where datname = 'app'")
  host=$(others "$(primary)" | tail -1)
  file=$(on "$host" readlink "/proc/$(pid_of "$host" bin/postgres)/cwd")/base/$oid/pg_filenode.map
  retry on "$host" test -e "$file"
  # The member mends this by itself, with a new copy.
  on "$host" rm "$file"
  at_stake commits "$(primary)"
  named='database app'
}
break_units_disabled() {
  for host in 2 3; do
    on "$host" systemctl disable quorate
    later on "$host" systemctl enable quorate
    # The status does not know about units.
    on "$host" sh -c 'quorate -o json doctor | jq -e "$0"' 'any(.items[]; .about == "boot" and .level == "wrong")'
  done
  at_stake commits 1
}

# A migration has taken a lock and never commits.
break_table_locked() {
  on 1 systemd-run --quiet --collect --unit migration sh -c \
    "{ echo 'begin; lock table visits;'; sleep 600; } | $(postgres_file bin/psql) -X 'host=$database user=postgres password=site application_name=migration'"
  later on 1 systemctl stop migration
  named='for a lock'
}

renew_password() {
  psql -d "host=$database user=dba password=site dbname=postgres" -c "alter role postgres valid until 'infinity'"
  sql 'drop role dba'
}
# The password's term ends, and the client's pool reconnects.
break_password_expired() {
  sql "create role dba superuser login password 'site'"
  later renew_password
  psql -c "alter role postgres valid until '2020-01-01'" \
    -c "select pg_terminate_backend(pid) from pg_stat_activity where client_addr in ('10.61.1.4', '10.61.2.4')"
  named='expired password'
}

# A reload of the network leaves MariaDB's container off its bridge.
break_container_off_bridge() {
  local host index pair
  host=$(host_of blog-db)
  index=$(on "$host" nsenter -n -t "$(pid_of "$host" mariadbd)" ip -j link show eth0 | on 1 jq -er '.[0].link_index')
  pair=$(on "$host" ip -j link | on 1 jq -er ".[] | select(.ifindex == $index) | .ifname + \" \" + .master")
  on "$host" ip link set "${pair% *}" nomaster
  later on "$host" sh -c "ip link set ${pair% *} master ${pair#* } || true"
}

# Caddy has no file descriptors left.
break_front_out_of_files() {
  local host pids pid soft as='setpriv --reuid caddy --regid caddy --clear-groups'
  host=$(site holder $front)
  pids=$(on "$host" pgrep -x caddy)
  for pid in $pids; do
    soft=$(on "$host" awk '/open files/ {print $4}' "/proc/$pid/limits")
    on "$host" sh -c "$as prlimit --pid $pid --nofile=3:"
    later on "$host" sh -c "$as prlimit --pid $pid --nofile=$soft: || true"
  done
}

# The servers of web still accept connections, but are at their limit of processes.
break_cannot_fork() {
  local host pid soft as='setpriv --reuid www-data --regid www-data --clear-groups'
  for host in 1 2 3; do
    pid=$(pid_of "$host" 'busybox httpd -f -p 8080')
    soft=$(on "$host" awk '/processes/ {print $3}' "/proc/$pid/limits")
    on "$host" sh -c "$as prlimit --pid $pid --nproc=1:"
    later on "$host" sh -c "$as prlimit --pid $pid --nproc=$soft: || true"
  done
}

restore_address() { on "$(site holder $front)" ip -o address | grep -F " $front/" || quorate restart front; }
# A network manager removes the address that it does not know, once.
break_address_flushed() {
  local host address
  host=$(site holder $front)
  address=$(on "$host" ip -o address show eth0 | grep -o "$front/[0-9]*")
  on "$host" ip address del "$address" dev eth0
  later restore_address
}

# Only the primary's host can still call the provider's API.
break_standby_api_unreachable() {
  local holder host
  holder=$(primary)
  for host in $(others "$holder"); do firewall "$host" 'ip saddr 10.61.1.254 tcp sport 80 drop'; done
  at_stake commits "$holder"
  named='could not be attached'
}

# Routes to the company's networks cover Docker's address pools, so it can create no network.
break_standby_pools_exhausted() {
  local holder host net
  holder=$(host_of blog-db)
  for host in $(others "$holder"); do
    for net in 172.16.0.0/12 192.168.0.0/16; do
      on "$host" ip route add "$net" dev eth1
      later on "$host" ip route del "$net" dev eth1
    done
  done
  at_stake blog "$holder"
}

# Configuration management has renamed Caddy's account where it was idle.
break_standby_account_renamed() {
  local holder host
  holder=$(site holder $front)
  for host in $(others "$holder"); do
    on "$host" sed -i 's/^caddy:/svc-caddy:/' /etc/passwd
    later on "$host" sed -i 's/^svc-caddy:/caddy:/' /etc/passwd
  done
  at_stake front "$holder"
}

# The data that a failover has left behind take up room until an operator gives them up.
keep_current_data() {
  instances=$(quorate -o json state | on 1 jq -r '.items[] | select(.displaced | length > 0) | .instance') || return
  for instance in $instances; do quorate state "$instance" --keep || return; done
}

# The hosts share this machine's disk, so only a disk of its own can be filled.
add_disk() {
  truncate -s 4G "$shared/disk3"
  mkfs.ext4 -q -m 0 -J size=8 "$shared/disk3"
  # The folder is a mount point already, so systemd would skip a line in fstab.
  on 3 tee /etc/systemd/system/node-disk.service <<'UNIT'
[Unit]
Before=quorate.service docker.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=mount -o loop,noinit_itable /run/host/shared/disk3 /var/lib/quorate
[Install]
WantedBy=multi-user.target
UNIT
  on 3 systemctl enable --now node-disk
}

case $1 in
  list) sed -n 's/^break_\([a-z_]*\)().*/\1/p' "$0" ;;
  cause)
    site note "breakage $2"
    : >"$shared/mending"
    "break_$2" >>"$shared/record.log" 2>&1
    echo "{\"named\": \"$named\", \"stake\": $stake}"
    ;;
  status) for host in 1 2 3; do on "$host" sh -c "quorate -o json status | jq -er '.verdict.word + \": \" + ([.problems[].cause] | join(\" + \"))'" && break; done ;;
  mend)
    site heal
    while read -ru 3 step; do eval "retry $step"; done 3< <(tac "$shared/mending")
    : >"$shared/mending"
    retry keep_current_data
    ;;
  add-disk) add_disk ;;
esac
