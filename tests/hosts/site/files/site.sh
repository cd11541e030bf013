#!/usr/bin/env bash
# The site has the hosts 1, 2 and 3, named prod-fsn1-app-01 and so on. Both of their networks are routed.
#
#   public    eth0, 10.61.1.N   the provider's firewall admits TCP to the ports 80, 443 and 8000 to 8999
#   private   eth1, 10.61.2.N   the cluster's network, with a round trip of 2 ms
#
# The addresses .50 to .99 of either network can float, with `attach: [/usr/local/bin/attach-ip]`. The client is .4 on both.
# Nothing reaches the internet; the images are busybox, mariadb and wordpress. All hosts share /run/host/shared.
#
#   control   port 8000         plain Compose on every host, of which Quorate knows nothing
#   web       port 8080         three stateless replicas
#   notes     port 8081         a Compose service whose only data are on its host
#   blog      port 8082         WordPress and MariaDB, a Compose stack with a standby copy
#   front     10.61.1.50        the recipe for Caddy: https://www.example is web, and https://blog.example the blog
#   db        10.61.2.50        the recipe for PostgreSQL; the password of postgres is `site`
#
# Their files are in /srv on host 1. Without a HOST, a fault hits all three.
#
#   site on HOST [COMMAND..]          runs a command or a shell as root, as in `site on 1 quorate status`
#   site outside COMMAND..            runs a command at the client, as in `site outside curl https://blog.example`
#   site router COMMAND..             runs a command at the provider's router
#   site record [-f]                  shows each change in the client's answers and in `quorate status`, and each fault
#   site note TEXT..                  adds a line to that record
#   site processes                    lists the services' main processes
#   site is-on HOST                   prints yes or no
#   site holder ADDRESS               prints the host to which the provider routes an address
#   site cut public|private [HOST..]  drops the hosts' packets; the client keeps its way into the private network
#   site delay MS [PERCENT]           sets the round trip on the private network, and its loss in each direction
#   site slow-sync MS [HOST..]        delays the syncs of Quorate, but not those of the services
#   site stop-node [HOST..]           stops Quorate's unit
#   site freeze [HOST..]              pauses the hosts, but not their clocks
#   site greedy                       deploys a service that fills all processors and the disk's queue
#   site heal                         ends all of those faults
#   site power off|on HOST            cuts the power, or boots the host anew
#   site judge NAME                   causes, judges and mends one breakage of breakages.sh
#   site incidents [NAME..]           causes the incidents of incidents.py, and judges their entries
#   site down                         removes the site
set -euo pipefail
shared=$(dirname "$(realpath "$0")")
folder=${shared%/*}
tree=$(findmnt -n -f -t cgroup2 -o TARGET)
client=10.61.2.4

usage() { sed -n '2,/^set /s/^# \{0,1\}//p' "$0"; }
fail() { echo "site: $*" >&2; exit 2; }
note() { echo "$(date +%T.%3N) == $*" >>"$shared/record.log"; }
check_number() { [[ $1 =~ ^[0-9]+$ ]] || fail "'$1' is no number"; }
choose_hosts() {
  hosts=("$@")
  [ $# != 0 ] || hosts=(1 2 3)
  for host in "${hosts[@]}"; do [[ $host = [123] ]] || fail "there is no host '$host'; there are 1, 2 and 3"; done
}
group=$tree/${folder##*/}-prod-fsn1-app-0

on() { # HOST COMMAND..
  local init id=${group##*/}$1
  { read -r init <"$group$1/init.scope/cgroup.procs"; } 2>/dev/null || fail "host $1 is off"
  ! grep -q 1 "$group$1/cgroup.freeze" || fail "host $1 is frozen"
  shift
  # A process id can be reused, so the command checks where it has arrived.
  # shellcheck disable=SC2016 # The inner shell expands these.
  env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root LANG=C.UTF-8 TERM="${TERM:-dumb}" nsenter -t "$init" -p -m -u -i -n -C \
    sh -c 'read -r id </run/host/id && [ "$id" = "$0" ] && exec "$@"' "$id" "$@"
}

beside() { # provider|client COMMAND..: runs a command on that program's network
  local pid
  pid=$(<"$shared/$1.pid")
  grep -qsF "${folder##*/}/shared/$1.py" "/proc/$pid/cmdline" || fail "the site's $1 does not run"
  nsenter -t "$pid" -n "${@:2}"
}

change_rules() { beside provider nft -f -; }

print_cut() { # NETWORK [CONDITION]
  for host in "${hosts[@]}"; do
    echo "add rule ip provider cuts iifname $1$host ${2:-} drop"
    echo "add rule ip provider cuts oifname $1$host ${2:-} drop"
  done
}

set_distance() { # MS PERCENT
  local between="add rule ip provider distance iifname { private1, private2, private3 } ip daddr != $client"
  beside provider curl -fsS --noproxy '*' "http://10.61.1.254/delay/$1"
  change_rules <<RULES
flush chain ip provider distance
$between numgen random mod 100 < $2 drop
$between meta mark set 1
RULES
}

list_processes() { # HOST
  local service pattern pid stat
  [ -d "$group$1" ] || return 0
  while read -r service pattern; do
    # A server's children have its command line, so the oldest process stands for it.
    pid=$(on "$1" pgrep --oldest --full "^[^ ]*$pattern") || continue
    read -ra stat < <(on "$1" cat "/proc/$pid/stat" 2>/dev/null) || continue
    echo "{\"service\": \"$service\", \"host\": $(($1 - 1)), \"pid\": $pid, \"started\": ${stat[21]}}"
  done <<'PATTERNS'
control httpd -f -p 8000
web busybox httpd -f -p 8080
notes httpd -f -p 8081
blog php -S
blog mariadbd
front caddy run --config run/start.json
db bin/postgres
PATTERNS
}

request() { # NAME: asks the test that holds the site, and waits until that is done
  [ -d "$shared/requests" ] || fail "only the site of \`tests/long.sh site up\` takes this command"
  touch "$shared/requests/$1"
  while [ -e "$shared/requests/$1" ]; do
    [ "$SECONDS" -lt 900 ] || fail "the site does not respond"
    sleep 0.1
  done
}

verb=${1:-help}
shift || true
case $verb in cut | delay | slow-sync | stop-node | freeze | greedy | heal | power) note "$verb" "$@" ;; esac
case $verb in
  on)
    choose_hosts "${1:-}"
    if [ $# = 1 ]; then on "$1" bash -l; else on "$@"; fi
    ;;
  outside)
    # shellcheck disable=SC2016 # The inner shell expands these.
    CURL_CA_BUNDLE=$shared/root.pem no_proxy='*' beside client \
      unshare --mount sh -c 'mount --bind "$0" /etc/hosts && exec "$@"' "$shared/hosts" "$@"
    ;;
  router) beside provider "$@" ;;
  record) tail -n +1 "$@" "$shared/record.log" ;;
  note) note "$@" ;;
  processes) for host in 1 2 3; do list_processes "$host"; done ;;
  is-on)
    choose_hosts "${1:-}"
    if grep -qs . "$group$1/init.scope/cgroup.procs"; then echo yes; else echo no; fi
    ;;
  holder) beside provider ip route show "${1:?name an address}" | grep -oP 'dev [a-z]+\K\d' ;;
  cut)
    [[ ${1:-} =~ ^(public|private)$ ]] || fail "name the network: public or private"
    choose_hosts "${@:2}"
    print_cut "$1" "ip saddr != $client ip daddr != $client" | change_rules
    ;;
  delay)
    check_number "${1:-}"
    check_number "${2:-0}"
    set_distance "$1" "${2:-0}"
    ;;
  slow-sync)
    check_number "${1:-}"
    choose_hosts "${@:2}"
    for host in "${hosts[@]}"; do ln -sfn "$1" "$shared/sync-ms.prod-fsn1-app-0$host"; done
    ;;
  stop-node)
    choose_hosts "$@"
    for host in "${hosts[@]}"; do
      on "$host" systemctl stop quorate
      touch "$shared/stopped.$host"
    done
    ;;
  freeze)
    choose_hosts "$@"
    # The kernel would go on answering for a frozen host.
    { print_cut public && print_cut private; } | change_rules
    for host in "${hosts[@]}"; do echo 1 >"$group$host/cgroup.freeze"; done
    ;;
  greedy)
    touch "$shared/is-greedy"
    on 1 quorate deploy -f /run/host/shared/greedy.yaml --wait
    ;;
  heal)
    echo "flush chain ip provider cuts" | change_rules
    set_distance 2 0
    rm -f "$shared"/sync-ms.*
    for host in 1 2 3; do
      [ -d "$group$host" ] || continue
      echo 0 >"$group$host/cgroup.freeze"
      if rm "$shared/stopped.$host" 2>/dev/null; then on "$host" systemctl start --no-block quorate; fi
    done
    if rm "$shared/is-greedy" 2>/dev/null; then on 1 quorate delete greedy --purge --yes; fi
    ;;
  power)
    [[ ${1:-} =~ ^(off|on)$ ]] || fail "write power off HOST or power on HOST"
    choose_hosts "${2:-}"
    request "$1-$2"
    ;;
  judge) request "judge-${1:?name a breakage}" ;;
  incidents) exec "$shared/incidents.py" "$@" ;;
  down) request down ;;
  help) usage ;;
  *) usage >&2 && exit 2 ;;
esac
