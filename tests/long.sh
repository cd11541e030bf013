#!/usr/bin/env bash
# The long forms of tests. Three run on real hosts with real cuts: root, iproute2 and nftables are needed.
#
#   tests/long.sh seeds [COUNT]               simulated clusters, from a seed that is drawn now; 10,000 clusters
#   tests/long.sh rounds [ROUNDS]             a cluster split three to two, with random timings; 50 rounds
#   tests/long.sh soak [SECONDS] [SERVICES]   random faults on five nodes; 1800 seconds, 50 services
#   tests/long.sh postgres [FAULTS]           PostgreSQL on three hosts through reboots, cuts, kills and moves; 100 faults
#   tests/long.sh primary [FAULTS]            PostgreSQL with pgBackRest through faults and an administrator's changes; 200 faults
#   tests/long.sh redis [FAILOVERS]           Redis through the same faults; 100 failovers
#   tests/long.sh damaged-postgres [CASES]    power losses with drawn damage to one member's files, then a restore; 100 cases
#   tests/long.sh damaged-redis [CASES]       the same damage to Redis; 50 cases
#   tests/long.sh damaged-running             damage to the files of a PostgreSQL primary and replica while they run
#   tests/long.sh segments                    the replication of PostgreSQL and Redis with each of two segments down
#   tests/long.sh patroni [ROUNDS]            the failover time of PostgreSQL, beside Patroni with etcd; 9 rounds
#   tests/long.sh address [FAULTS]            nginx with a floating address through cuts, freezes, kills and moves; 300 faults
#   tests/long.sh keepalived [ROUNDS]         the failover time of an address, beside keepalived; 15 rounds
#   tests/long.sh checks [ROUNDS]             the time from a failing check to the next answer, beside keepalived; 15 rounds
#   tests/long.sh sickness [FAULTS]           a failing check, engine, link, disk or guard under four kinds of services; 15
#   tests/long.sh hosts [OPERATIONS]          hosts with systemd through reboots, power-offs, restarts and upgrades; 100
#   tests/long.sh restarts [COUNT]            restarts of the unit on the host that has a floating address; 50
#   tests/long.sh reboot [ROUNDS]             how long a reboot interrupts clients, beside a cut of the power; 9 rounds
#   tests/long.sh firewall                    a host joins behind a closed firewall; PostgreSQL on the public side
#   tests/long.sh names [SERVICES]            names behind ufw, firewalld and NAT, with two Dockers and Podman; their cost among 1,000
#   tests/long.sh bed                         holds three empty hosts with two networks and all engines, to try things by hand
#   tests/long.sh site up                     holds three rented hosts with services and a client, to try things by hand
#   tests/long.sh site tutorial               the tutorial there behind ufw: open ports, WebSockets, a renewal, no private network
#   tests/long.sh site table [ROW,..]         the downtime there in ten kinds of trouble, beside plain Compose
#   tests/long.sh site distance [SECONDS]     the site with round trips of 150 ms and 5 % loss; 600 seconds
#   tests/long.sh site syncs [SECONDS]        the site with syncs of 1.5 s; 600 seconds
#   tests/long.sh site greedy [SECONDS]       the site beside a service that fills the processors and the disk's queue; 600 seconds
#   tests/long.sh site uploads [DEATHS]       uploads to WordPress through deaths of its host, and a restore for every four; 20
#   tests/long.sh site breakages [NAME,..]    what `status` and `what-if` say there, against what the client gets
#   tests/long.sh site incidents [NAME,..]    ten incidents there: their entries, against the causes and the client's downtime
#   tests/long.sh site releases [COUNT]       releases of a Django application under load, of which every third is bad; 30
#   tests/long.sh site laptop [PART,..]       docs/start.md from a client with only Git, SSH and curl: start, key, console, grow, leave;
#                                             speed: releases of a 200 MB image beside Compose, their traffic and the disks
#   tests/long.sh site front [PART..]         ports: a scan of one public host; speed: the front beside a plain Caddy; held: requests
#                                             through releases and moves; browser: Chromium at a host in trouble
#   tests/long.sh site front idle             what idle hosts use of a processor; name a release build in QUORATE_PROGRAM
#   tests/long.sh site year SEED [STEPS]      one site through drawn releases, edits, reboots, deaths, cuts, restores and new hosts;
#                                             40 steps, or a list such as death:shop,restore. Odd seeds use a tunnel. It ends with
#                                             the loss of all hosts and a rebuild; 0 steps run only that
#   tests/long.sh tutorial                    the commands of docs/tutorial.md, from an account with sudo on three hosts,
#                                             and those of docs/backups.md after all three are wiped
#   tests/long.sh static [PROFILE]            the static program's demo in an empty chroot; built with the profile release
#   tests/long.sh arm64 [PROFILE]             the same program for arm64, and its demo under qemu-user
#   tests/long.sh stack                       a Compose stack with its data on three engines, through a drain, a reboot and a death
#   tests/long.sh engines                     all five executors through kills, restarts, moves and cuts; Docker's two image stores
#   tests/long.sh machine                     a virtual machine's disk through an edit, a drain, a reboot, a failover and a restore
#   tests/long.sh registry                    pulls from a real registry that asks for a login, which is a secret of the cluster
#   tests/long.sh stack-edits [CASES]         drawn edits of a Compose file on Docker, and 100 times as many in the simulator; 50
#   tests/long.sh upgrades [ROUNDS]           a cluster at work, changed from the released program to this one and back;
#                                             10 rounds
#   tests/long.sh deploys [COUNT]             what `deploy --wait` says, against the processes; 200 deployments
#   tests/long.sh keys [SECONDS]              drawn keys, clicks, pastes and sizes in the cockpit; 3600 seconds
#   tests/long.sh busy [SECONDS]              the demo beside 16 busy processes, and then its tour; 300 seconds
#   tests/long.sh states [FOLDER]             the cockpit in twelve states of real clusters; saves its screens in FOLDER
#   tests/long.sh previews [COUNT]            every kind of act, previewed and done in simulated clusters; 1,000 clusters
#   tests/long.sh choices [COUNT]             every offered choice, taken in a fork of a simulated incident; 5,000 incidents
#   tests/long.sh cells [COUNT]               simulated cells with their parents, from a seed that is drawn now; 3,000
#   tests/long.sh migrations [ROUNDS]         migrations whose source, target or leader is killed; 200 rounds
#   tests/long.sh copies [COUNT]              standby copies of SQLite and a mapped file, while nodes are killed; 500
#   tests/long.sh backups [COUNT]             backups of SQLite to S3 through moves and failovers, broken repositories,
#                                             SFTP, and the loss of all hosts; 50 backups
#   tests/long.sh large-backups [MEGABYTES]   backups of a disk that is 70 % full, and their time beside plain restic; 5,120
#   tests/long.sh restores                    restores of PostgreSQL, Redis and a project's folders, and the ways back
#   tests/long.sh s3 [N]                      each kind of request to S3 fails in four ways, under three releases of restic;
#                                             real nodes get every Nth case; 1
#   tests/long.sh trees [CASES]               copies of drawn trees that change and fail meanwhile, beside rsync; 10,000
#   tests/long.sh traced [COPIES]             copies under drawn writes by the block trace, on ext4 and on XFS; 1,000 each
#   tests/long.sh traced-guests [COPIES]      the same under three kernels of Debian, on virtio, SCSI, NVMe and LVM; 4 each
#   tests/long.sh traced-raid [COPIES]        the same on RAID 1 and on LVM above it, while members fail and return; 100 in all
#   tests/long.sh many-files [COUNT]          traffic, processor time and memory of a copy of ten changed files, beside rsync; 300,000
#   tests/long.sh full-disks [MEGABYTES]      data at 70 % of equal disks through moves, a failover and the old host's return; 1,024
#   tests/long.sh killed-standby [KILLS]      a standby that is killed at drawn moments of its updates; 40
#   tests/long.sh mariadb [MIB]               copies of an unpaced MariaDB on saturated processors, against `max_loss`; 1,024 MiB
#   tests/long.sh paced-mariadb [MIB]         standby copies and a move of a busy MariaDB, beside rsync; 1,024 MiB
#   tests/long.sh drain [INSTANCES]           a drain under load, held to its dry run; 200 instances
#   tests/long.sh incidents [ROUNDS]          kills, freezes, cuts and crashes, with one notification each; 20 rounds
#   tests/long.sh planned                     rollouts, moves and shutdowns of three local nodes, which must notify nobody
#   tests/long.sh metrics [DEPLOYS]           the size of /metrics over many deployments; 1,000
#   tests/long.sh api [EXAMPLES]              schemathesis and drawn gRPC calls; 100 examples for each route
#   tests/long.sh ticks [COUNT]               jobs over three leader kills and a cut; 1,000 ticks
#   tests/long.sh elections [CHANGES]         programs that are killed, frozen and cut off, beside etcdctl; 500 changes
#   tests/long.sh requests [COUNT]            calls by DNS and SDK during rollouts; 100,000
#   tests/long.sh front [COUNT]               requests through HAProxy and a floating address, in rollouts and drains; 100,000
#   tests/long.sh https                       Caddy with Pebble through a renewal, rollouts, a failover and a renewal that fails
#   tests/long.sh package [MEGABYTES]         an artifact on five nodes, with a kill and flipped bits; 300
#   tests/long.sh formats                     archives, .env files and schedules beside other programs, on a new seed
#   tests/long.sh compose FOLDER              imports the Compose files below an absolute path, beside `docker compose config`,
#                                             and counts those that can fail over
#   tests/long.sh crontabs FOLDER             imports the files of a cron.d, beside cron and cronsim
#   tests/long.sh storage [FAULTS]            Raft's files under power losses, failed calls and damage; 10,000 faults
#
# QUORATE_SEED repeats the timings and faults of a run, which prints its own; QUORATE_KEEP=1 keeps the
# folder of a run that failed. QUORATE_PROGRAM names another build for the nodes, such as a release.
set -euo pipefail
# Other work fills this machine's disk and memory, which must not change a verdict.
export QUORATE_NO_ROOM_WARNINGS=1
cd "$(dirname "$0")/.."

[ "${1:-} ${2:-}" != "site year" ] || QUORATE_SEED=${3:-${QUORATE_SEED:-}}
# The short forms have fixed seeds, so that a change never fails for an old bug. New seeds are drawn here.
export QUORATE_SEED="${QUORATE_SEED:-$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')}"
echo "QUORATE_SEED=$QUORATE_SEED" >&2

system_tests=(cargo test --profile lanes --workspace --features system-tests --test system)
folder=partition
case "${1:-}" in
  seeds)
    count="${2:-10000}"
    exec cargo run --release --bin quorate -- sim --seeds "$QUORATE_SEED..$((QUORATE_SEED + count - 1))"
    ;;
  previews)
    exec cargo run --release --bin quorate -- sim --previews --seeds "$QUORATE_SEED..$((QUORATE_SEED + ${2:-1000} - 1))"
    ;;
  choices)
    QUORATE_COUNT="${2:-5000}" exec cargo test --profile lanes -p quorate-sim --test scenarios -- --nocapture choices::
    ;;
  cells)
    exec cargo run --release --bin quorate -- sim --cells --seeds "$QUORATE_SEED..$((QUORATE_SEED + ${2:-3000} - 1))"
    ;;
  formats)
    tests/parts/foreign.sh formats
    exec "${system_tests[@]}" -- --include-ignored --nocapture formats::drawn
    ;;
  compose | crontabs)
    tests/parts/foreign.sh imports
    QUORATE_FILES="${2:?name a folder}" QUORATE_PERCENT=90 QUORATE_FAILOVER_PERCENT=75 \
      exec "${system_tests[@]}" -- --include-ignored --nocapture "formats::imports::$1"
    ;;
  storage)
    QUORATE_FAULTS="${2:-10000}" exec cargo test --profile lanes -p quorate-raft --lib -- --nocapture fault_tests::
    ;;
  trees)
    QUORATE_CASES="${2:-10000}" exec cargo test --profile lanes -p quorate-copies --lib -- --nocapture drawn_copy_tests:: standby_crash_tests::
    ;;
  traced)
    QUORATE_CASES="${2:-1000}" exec cargo test --profile lanes -p quorate-copies --lib -- --nocapture tracking::tests::drawn::
    ;;
  traced-guests)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    has_disk-kernels || install_disk-kernels
    CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER="$PWD/tests/traced_guest.sh" QUORATE_CASES="${2:-4}" \
      exec cargo test --profile lanes -p quorate-copies --lib
    ;;
  traced-raid)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    has_disk-kernels || install_disk-kernels
    export QUORATE_RAID=1 QUORATE_CASES=$(((${2:-100} + 3) / 4))
    # QUORATE_TESTS names the test program of quorate-copies, if that is built already.
    [ -z "${QUORATE_TESTS:-}" ] || exec tests/traced_guest.sh "$QUORATE_TESTS" bookworm
    CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER="$PWD/tests/traced_guest.sh" \
      exec cargo test --profile lanes -p quorate-copies --lib -- bookworm
    ;;
  many-files | full-disks | killed-standby)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in trees netns; do "has_$part" || "install_$part"; done
    case "$1" in
      many-files)
        [ -n "${QUORATE_PROGRAM:-}" ] || cargo build --release --bin quorate
        export QUORATE_COUNT="${2:-300000}" QUORATE_PROGRAM="${QUORATE_PROGRAM:-$PWD/target/release/quorate}"
        module=many_files
        ;;
      full-disks) module=full && export QUORATE_MEGABYTES="${2:-1024}" ;;
      killed-standby) module=kills && export QUORATE_KILLS="${2:-40}" ;;
    esac
    tests=("${system_tests[@]}" --)
    [ -z "${QUORATE_TESTS:-}" ] || tests=("$QUORATE_TESTS")
    exec "${tests[@]}" --include-ignored --nocapture "cluster::standby_disks::$module::"
    ;;
  mariadb | paced-mariadb)
    [ "$1" = paced-mariadb ] || export QUORATE_REST=0
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    has_large-data || install_large-data
    [ -n "${QUORATE_PROGRAM:-}" ] || cargo build --release --bin quorate
    exec tests/large_data.py "${QUORATE_PROGRAM:-target/release/quorate}" "${2:-1024}"
    ;;
  migrations)
    export QUORATE_ROUNDS="${2:-200}"
    folder=cluster
    test=moves::a_migration_whose_nodes_are_killed_ends_with_one_owner_and_all_of_its_state
    ;;
  copies)
    export QUORATE_COPIES="${2:-500}"
    folder=cluster
    test=standbys::every_copy_of_sqlite_and_of_a_mapped_file_is_whole_and_a_drain_starts_from_it
    ;;
  backups)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in restic minio sshd docker; do "has_$part" || "install_$part"; done
    QUORATE_BACKUPS="${2:-50}" exec "${system_tests[@]}" -- --include-ignored --nocapture --test-threads 1 cluster::data_backups::long::
    ;;
  restores)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in netns restic docker postgres redis; do "has_$part" || "install_$part"; done
    exec "${system_tests[@]}" -- --include-ignored --test-threads 1 cluster::data_backups::own_folders:: partition::primaries::restic_backups::
    ;;
  large-backups)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in restic loop docker; do "has_$part" || "install_$part"; done
    QUORATE_MEGABYTES="${2:-5120}" exec "${system_tests[@]}" -- --ignored --nocapture --test-threads 1 cluster::data_backups::in_place::
    ;;
  stack-edits)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in restic docker postgres; do "has_$part" || "install_$part"; done
    "${system_tests[@]}" --no-run
    tests/parts/released.sh keepers
    QUORATE_CASES=$((${2:-50} * 100)) "${system_tests[@]}" -- --nocapture cluster::stack_edits::
    QUORATE_CASES="${2:-50}" exec "${system_tests[@]}" -- --ignored --nocapture --test-threads 1 cluster::stack_edits:: data_backups::stacks:: cluster::imports::
    ;;
  s3)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in restic restic-new minio; do "has_$part" || "install_$part"; done
    for programs in "" "$parts_folder"/restic-new/{bin,sid/usr/bin}; do
      PATH="${programs:+$programs:}$PATH"
      restic version
      cargo test --profile lanes -p quorate-backups --lib -- --include-ignored --nocapture s3_fault_tests::
      QUORATE_EVERY="${2:-${QUORATE_EVERY:-1}}" "${system_tests[@]}" -- --ignored --nocapture cluster::data_backups::s3_faults::
    done
    exit
    ;;
  drain)
    export QUORATE_INSTANCES="${2:-200}"
    folder=cluster
    test=moves::timed_a_long_drain_keeps_every_minimum_and_ends_where_and_when_it_was_foretold
    ;;
  planned)
    folder=cluster
    test=notifications::rollouts_moves_and_clean_reboots_notify_nobody
    ;;
  incidents)
    export QUORATE_ROUNDS="${2:-20}"
    folder=cluster
    test=notifications::each_incident_is_told_once_and_so_is_its_end
    ;;
  metrics)
    export QUORATE_DEPLOYS="${2:-1000}"
    folder=cluster
    test=monitoring::the_series_do_not_grow_with_deployments
    ;;
  api)
    export QUORATE_EXAMPLES="${2:-100}"
    folder=cluster
    tests/parts/foreign.sh testers
    test=rest::drawn_requests_find_nothing
    ;;
  ticks)
    export QUORATE_TICKS="${2:-1000}"
    folder=cluster
    test=jobs::each_tick_runs_once_over_leader_kills_and_a_cut
    ;;
  elections)
    export QUORATE_ROUNDS="${2:-500}"
    folder=cluster
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    has_etcd || install_etcd
    cargo build --profile lanes --workspace --examples
    test=elections::timed_never_two_programs_believe_that_they_lead
    ;;
  requests)
    export QUORATE_REQUESTS="${2:-100000}"
    folder=cluster
    test=catalogue::no_request_fails_during_rollouts
    ;;
  front)
    export QUORATE_REQUESTS="${2:-100000}"
    test=front::no_request_fails_behind_haproxy_through_rollouts_and_drains
    ;;
  names)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in names ufw firewalld docker docker-new podman postgres; do "has_$part" || "install_$part"; done
    export QUORATE_SERVICES="${2:-1000}"
    exec "${system_tests[@]}" -- --ignored --nocapture --test-threads 1 partition::names::
    ;;
  https)
    export QUORATE_RENEWAL=1
    test=https::caddy_keeps_its_certificates_through_rollouts_and_a_failover
    ;;
  package)
    export QUORATE_MEGABYTES="${2:-300}"
    folder=cluster
    test=artifacts::a_package_reaches_five_nodes_whole_and_goes_back_with_its_configuration
    ;;
  rounds)
    export QUORATE_ROUNDS="${2:-50}"
    test=split::timed_a_split_of_three_to_two_stops_each_service_by_its_deadline_and_starts_it_elsewhere_only_after
    ;;
  soak)
    export QUORATE_SOAK="${2:-1800}" QUORATE_SERVICES="${3:-50}"
    test=soak::timed_random_faults_run_nothing_twice_lose_no_write_and_leave_all_work_running
    ;;
  postgres)
    export QUORATE_FAULTS="${2:-100}"
    test=data_faults::every_start_of_postgresql_has_every_acknowledged_row
    ;;
  primary)
    export QUORATE_FAULTS="${2:-200}"
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    has_pgbackrest || install_pgbackrest
    test=primaries::faults::postgres_keeps_every_acknowledged_commit
    ;;
  redis)
    export QUORATE_FAULTS="${2:-100}"
    test=primaries::faults::redis_keeps_every_write_that_wait_confirmed
    ;;
  damaged-postgres)
    export QUORATE_FAULTS="${2:-100}"
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    has_pgbackrest || install_pgbackrest
    test=primaries::damage::postgres_prefers_intact_data_and_its_archive_can_be_restored
    ;;
  damaged-redis)
    export QUORATE_FAULTS="${2:-50}"
    test=primaries::damage::redis_prefers_intact_data
    ;;
  damaged-running)
    test=primaries::damage::running_members_of_postgres_with_damaged_files_do_not_keep_or_get_the_role
    ;;
  patroni)
    export QUORATE_ROUNDS="${2:-9}" QUORATE_PATRONI=1
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    has_patroni || install_patroni
    test=primaries::benchmark::timed_postgres_commits_again_soon_after_a_switchover_or_a_dead_host
    ;;
  address)
    export QUORATE_FAULTS="${2:-300}"
    test=floating::faults::never_do_two_hosts_answer_for_an_address
    ;;
  keepalived)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    has_keepalived || install_keepalived
    export QUORATE_ROUNDS="${2:-15}"
    test=floating::benchmark::timed_an_address_fails_over_about_as_quickly_as_with_keepalived
    ;;
  checks)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    has_keepalived || install_keepalived
    export QUORATE_ROUNDS="${2:-15}"
    test=floating::benchmark::timed_an_address_leaves_a_failing_check_as_quickly_as_with_keepalived
    ;;
  sickness)
    export QUORATE_FAULTS="${2:-15}"
    folder=hosts
    test=sickness::each_service_leaves_a_sick_host_or_says_why_it_waits
    ;;
  hosts | restarts)
    if [ "$1" = hosts ]; then export QUORATE_FAULTS="${2:-100}"; else export QUORATE_FAULTS=0 QUORATE_RESTARTS="${2:-50}"; fi
    folder=hosts
    test=shutdowns::reboots_power_offs_restarts_and_upgrades_lose_nothing_and_run_nothing_twice
    ;;
  reboot)
    export QUORATE_ROUNDS="${2:-9}"
    folder=hosts
    test=benchmark::timed_a_reboot_interrupts_clients_for_less_time_than_a_cut_of_the_power
    ;;
  tutorial)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in netns systemd postgres tutorial docker caddy restic; do "has_$part" || "install_$part"; done
    exec "${system_tests[@]}" -- --include-ignored --nocapture --test-threads 1 hosts::tutorial::
    ;;
  firewall) exec "${system_tests[@]}" -- --ignored cluster::hosts::join_names_the_ports partition::primaries::listening:: ;;
  segments) exec "${system_tests[@]}" -- --ignored --test-threads 1 partition::primaries::segments:: ;;
  bed)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in netns systemd docker podman libvirt; do "has_$part" || "install_$part"; done
    folder=hosts
    test=bed::up
    ;;
  site)
    test=availability::${2:-}
    case "${2:-}" in
      up) test=by_hand::up ;;
      tutorial) test=rented::the_tutorial_needs_no_free_address_and_opens_only_the_front ;;
      breakages) test=honesty::breakages && { [ -z "${3:-}" ] || export QUORATE_ROWS="$3"; } ;;
      incidents) test=incidents::each_has_one_true_entry && export QUORATE_ROWS="${3:-}" ;;
      table) [ -z "${3:-}" ] || export QUORATE_ROWS="$3" ;;
      distance | syncs | greedy) export QUORATE_SECONDS="${3:-600}" ;;
      uploads) test=uploads::no_row_lacks_its_file && export QUORATE_ROUNDS="${3:-20}" ;;
      releases)
        test=releases::no_request_fails_and_a_bad_release_leaves_the_last_one_whole
        export QUORATE_ROUNDS="${3:-30}"
        ;;
      laptop) test=laptop::one_server_grows_to_three_and_releases_stay_cheap && export QUORATE_ROWS="${3:-}" ;;
      front) test=front::hides_trouble_from_visitors_and_ports_are_private && export QUORATE_ROWS="${*:3}" ;;
      year)
        test=year::no_write_is_lost_nothing_runs_twice_and_the_verdict_is_true
        export QUORATE_STEPS="${4:-40}"
        ;;
      *) sed -n 's/^#\(   tests.long.sh site \)/\1/p' tests/long.sh >&2 && exit 2 ;;
    esac
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    has_site || install_site
    [ "$2" != laptop ] || has_laptop || install_laptop
    [ "$2" != front ] || has_visitors || install_visitors
    if [ "$2" = year ]; then
      QUORATE_REDIS_PACKAGES=$(tests/parts/site-packages.sh redis redis-server)
      export QUORATE_REDIS_PACKAGES
    fi
    # QUORATE_TESTS names a test program that is built already. With QUORATE_PROGRAM too, nothing is compiled.
    tests=("${system_tests[@]}" --)
    [ -z "${QUORATE_TESTS:-}" ] || tests=("$QUORATE_TESTS")
    exec "${tests[@]}" --ignored --exact --nocapture "hosts::site::$test"
    ;;
  static | arm64)
    QUORATE_PROFILE="${2:-release}" exec tests/packaged.sh "$1"
    ;;
  stack)
    folder=hosts
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in netns systemd postgres docker registry imports; do "has_$part" || "install_$part"; done
    test=shop::a_compose_stack_brings_its_data_and_survives_a_drain_a_reboot_and_a_dead_host
    ;;
  engines)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in netns systemd docker podman libvirt site registry; do "has_$part" || "install_$part"; done
    exec "${system_tests[@]}" --features libvirt --test executors -- --include-ignored --test-threads 1 \
      partition::engines::contract:: partition::engines::images:: units::a_unit_keeps
    ;;
  machine)
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in netns systemd libvirt restic; do "has_$part" || "install_$part"; done
    system_tests+=(--features libvirt)
    test=engines::machine_life::a_guest_keeps_its_count_through_a_restart_an_edit_a_drain_a_reboot_a_failover_and_a_restore
    ;;
  registry)
    folder=cluster
    # shellcheck source=tests/parts/list.sh
    source tests/parts/list.sh
    for part in docker registry; do "has_$part" || "install_$part"; done
    test=private_registry::nodes_pull_with_the_newest_login_in_the_secret_and_say_when_it_is_missing_or_refused
    ;;
  upgrades)
    export QUORATE_ROUNDS="${2:-10}"
    folder=compat
    "${system_tests[@]}" --no-run
    tests/parts/released.sh
    test=mixed::a_mixed_cluster_loses_no_write_runs_nothing_twice_and_comes_to_one_state_on_the_way_up_and_back
    ;;
  deploys)
    export QUORATE_DEPLOYS="${2:-200}"
    folder=cluster
    test=deploy_wait::what_deploy_wait_says_is_what_an_observer_of_the_processes_sees
    ;;
  keys)
    export QUORATE_SECONDS="${2:-3600}"
    QUORATE_ROUNDS=500 cargo test --profile lanes --workspace --test screens -- drawn::
    QUORATE_ROUNDS=5 cargo test --profile lanes --workspace --test screens -- labels::
    folder=cockpit
    test=attached::drawn_keys_pastes_and_sizes_change_nothing_on_any_terminal
    ;;
  busy)
    export QUORATE_SECONDS="${2:-300}"
    folder=cockpit
    test=busy::wording_the_demo_stays_healthy_and_finishes_its_tour
    ;;
  states)
    [ -z "${2:-}" ] || export QUORATE_PICTURES="$2"
    exec "${system_tests[@]}" -- --include-ignored --nocapture --test-threads 1 cockpit::states::long::
    ;;
  *)
    sed -n 's/^# \{0,1\}//p' "$0" | sed 1d >&2
    exit 2
    ;;
esac
exec "${system_tests[@]}" -- --include-ignored --exact --nocapture "$folder::$test"
