# shellcheck shell=bash
# The one list of parts: things on the host that some tests need. tests/all.sh reads it.
#
# For each part there is a row in TESTS_OF, a function has_PART, and usually a function install_PART. A test that needs a
# part calls `require` (tests/rig/parts.rs) and fails without it, so a test that is missing in a row cannot pass unseen.

parts_folder="${QUORATE_PARTS:-/var/tmp/quorate-test-parts}"

# Each part with a regular expression for the names of the tests that need it.
# shellcheck disable=SC2034 # The scripts that source this file read it.
declare -A TESTS_OF=(
  [root]='^(cluster::accounts::|cluster::database_orders::|cluster::data_backups::(owned_database|project_database|restores_with_database)::|cluster::full_disk::|cluster::operators::|cluster::(data_backups::(own_folders|restores)|disk_images|gossip|plugins|room|state_disks)::root_|cluster::logs::a_worker_under|cluster::configs::a_link_of_a_service|cluster::state_folders::a_migration_(takes_along|with_something)|folders::|lifecycle::(whoever_it_runs_as|without_root)|transfer_tests::only_what_an_account|s3_fault_tests::pruning::root_)'
  # Without control groups a node is never armed, so the tests that wait for a guarded deadline need them too.
  [cgroups]='^(limits::|twin::|watchdog::a_node_whose|contract::\w+::(one_that_takes_too_much_memory|timed_a_quarter|its_use_is_seen)|cluster::(holders::|standby_disks::|primaries::|agents::agents_keep|artifacts::a_start_that_outlasts|relations::a_stack_keeps_its_order|standbys::(a_node_that_is_killed|an_instance_fails_over|a_snapshot_that_is_too_old)|state_disks::data_stay)|cockpit::states::)'
  [trees]='^((drawn_copy_tests|fidelity_tests|tracking::tests)::|kept_index_tests::consecutive_copies|move_tests::(a_file_that_is_moved_and_written|drawn_moves)|standby_crash_tests::an_update_that_ends)'
  [loop]='^(power|cluster::standby_disks|cluster::data_backups::in_place|hosts::state_disk|partition::primaries::faults)::'
  [landlock]='^(cluster::data_backups::in_place|s3_fault_tests::barrier)::'
  [netns]='^(partition::|hosts::|cluster::hosts::|cluster::dns::the_c_library)'
  [names]='^partition::names::'
  # Only tests/long.sh tries names behind these firewalls, and with the newest Docker.
  [ufw]=''
  [firewalld]=''
  [docker-new]=''
  [hcloud]='^partition::floating::hetzner::'
  # Only tests/long.sh compares with keepalived.
  [keepalived]=''
  [faketime]='^(partition::clock::|cluster::disk_images::faketime_|cluster::elections::timed_never_two)'
  [fencing]='^cluster::fencing::(a_bmc_that|a_node_is_powered_off_through|when_no_level)'
  [docker]='^compat::manuals::(the|old)_|^partition::names::egress::|^hosts::tutorial::thirteen|^(contract::(docker|faults|refusals)::|partition::engines::(container|images)::|updates::an_updated_node|demo::containers::|cluster::(stacks::|stack_releases::|container_drains::|images::|existing_data::|data_backups::(containers|own_folders|owned_database|project_database|restores_with_database)::|data_backups::in_place::own_|imports::a_compose|compose_files::a_project|configs::a_container|fencing::a_node_in_a_container|state_folders::what_a_container))'
  [postgres]='^compat::manuals::old_backups_of_postgres|^cluster::database_orders::|^hosts::|^cluster::(imports::a_compose|data_backups::(owned_database|project_database|restores_with_database)::)|^partition::(data_faults::|front::|primaries::.*postgres)'
  [pgbackrest]='^partition::primaries::(faults|backups|damage)::postgres'
  [postgres-new]='^(partition::primaries|cluster::database_orders)::.*newest_postgres'
  [postgres-old]='^partition::primaries::backups::a_database_is_upgraded'
  [redis]='^partition::primaries::.*redis'
  [podman]='^(contract::(podman::|faults::a_podman)|updates::an_updated_node)'
  [podman-rootless]='^(contract::rootless::|cgroup2::limits_of_a_rootless)'
  [systemd]='^(units::|hosts::|cluster::(install|packages)::|partition::engines::unit::|partition::names::installed::|updates::an_updated_node)'
  [site]='^hosts::site::|^partition::engines::images::'
  [mail]='^hosts::site::alerts::'
  [site-registry]='^hosts::site::registry::'
  [laptop]='^hosts::site::(laptop|database|clones)::'
  [cgroup2]='^(cgroup2::|watchdog::a_host_whose)'
  [libvirt]='^(machines::|partition::engines::(machine|moves)::)'
  [released]='^compat::(manuals::(the|old)_|secrets::|mixed::|rollouts::|upgrade::|every_key::old_|callers::the_released_command_line)'
  [old-releases]='^compat::(assets::|manuals::old_|upgrade::a_snapshot_of_release_0_5|every_key::old_|callers::the_oldest_)|^partition::primaries::conversion::'
  [python]='^compat::callers::a_program_of_the_released_api'
  [runtimes]='^cluster::(artifacts::java_node|tls_clients::curl_python_node)'
  [testers]='^cluster::rest::drawn_requests'
  [formats]='^(formats::|cluster::brought_files::archives)'
  [imports]='^formats::imports::'
  [restic]='^compat::manuals::(the|old)_|^hosts::tutorial::thirteen|^(cluster::data_backups|s3_fault_tests|partition::primaries::restic_backups)::'
  [prometheus]='^cluster::(monitoring::the_rules_rest|tls_clients::prometheus)'
  [collector]='^cluster::monitoring::a_collector'
  # A test that needs one of these two has the program's name in its own, or is named here.
  [haproxy]='^hosts::|^(cluster|partition)::.*haproxy'
  [nginx]='^(cluster|partition)::.*nginx|^partition::floating::'
  [caddy]='^hosts::tutorial::thirteen|^partition::https(_traffic|_visitors)?::'
  # Only `quorate bench` and tests/long.sh compare with etcd.
  [etcd]=''
  # Only tests/figures.sh needs these three.
  [serf]=''
  [nomad]=''
  [bench-image]=''
  # Only tests/long.sh copies MariaDB.
  [large-data]=''
  [disk-kernels]=''
  [minio]='^s3_fault_tests::'
  # Only tests/long.sh tries other releases of restic.
  [restic-new]=''
  # Only tests/long.sh makes backups by SFTP.
  [sshd]=''
  # Only tests/long.sh compares with Patroni.
  [patroni]=''
  # Only tests/long.sh visits the front with Chromium and wrk.
  [visitors]=''
  [tutorial]='^hosts::tutorial::'
  [registry]='^partition::engines::images::'
  # Only tests/long.sh builds for arm64.
  [arm64]=''
  # cargo-deny, for the step `lints`.
  [deny]=''
  # These two are for the step `lints` too.
  [shellcheck]=''
  [linters]=''
)

has() { local program; for program; do command -v "$program" >/dev/null || return 1; done; }
# A program may be there and still lack a library, an interpreter or a helper.
works() { timeout 60 "$@" </dev/null >/dev/null 2>&1; } # COMMAND..

apt_install() { # PACKAGE..: only as root, and one at a time
  has_root && has apt-get || return 1
  (
    flock 9
    export DEBIAN_FRONTEND=noninteractive
    # The tests start their own daemons, so the packages must not start any.
    if [ ! -e /usr/sbin/policy-rc.d ]; then
      printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d
      trap 'rm -f /usr/sbin/policy-rc.d' EXIT
    fi
    # Most calls follow one another, so lists that are less than ten minutes old are tried first.
    stamp=/run/quorate-apt-updated
    install=(apt-get install -y -qq --no-install-recommends "$@")
    if [ -n "$(find "$stamp" -mmin -10 2>/dev/null)" ] && "${install[@]}" >/dev/null 2>&1; then exit 0; fi
    apt-get update -qq && touch "$stamp" && "${install[@]}" >/dev/null
  ) 9>"${TMPDIR:-/tmp}/quorate-apt.lock"
}

download_from_sid() { # FOLDER PACKAGE: puts a package of Debian unstable and its dependencies into FOLDER/archives
  local sid=$1
  mkdir -p "$sid"/{lists,archives}/partial "$sid/none" || return 1
  echo 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian sid main' >"$sid/sources.list"
  # With lists of its own, apt leaves the host's packages alone.
  : >"$sid/status"
  printf 'Dir::%s "%s";\n' Etc::SourceList "$sid/sources.list" Etc::SourceParts "$sid/none" State "$sid" \
    State::status "$sid/status" Cache "$sid" >"$sid/apt.conf"
  APT_CONFIG="$sid/apt.conf" apt_install --download-only "$2"
}

# A qemu-utils from backports conflicts with Debian 12's emulator.
install_with_qemu() {
  apt_install --allow-downgrades qemu-system-x86 'qemu-utils=1:7.2*' "$@" 2>/dev/null ||
    apt_install qemu-system-x86 qemu-utils "$@"
}

has_root() { [ "$(id -u)" = 0 ]; }

has_cgroups() {
  has_root && [ -w /sys/fs/cgroup ] &&
    { grep -qw cgroup2 /proc/mounts || { grep -q 'cgroup .*\bmemory\b' /proc/mounts && grep -q 'cgroup .*\bfreezer\b' /proc/mounts; }; }
}

# A file system in a file, whose power the test of the log store can cut.
has_loop() { has_root && has mkfs.ext4 && losetup --find >/dev/null 2>&1; }
install_loop() { apt_install e2fsprogs mount; }

# Asks landlock_create_ruleset(2) for its version.
has_landlock() { python3 -c 'import ctypes, sys; sys.exit(ctypes.CDLL(None).syscall(444, None, None, 1) < 1)'; }

# What the tests of state copies make, damage and compare their trees with.
has_trees() { has_loop && has rsync setfacl debugfs mkfs.xfs; }
install_trees() { apt_install rsync acl e2fsprogs xfsprogs mount; }

has_disk-kernels() { has qemu-system-x86_64 busybox cpio strip lvm mdadm mkfs.xfs && [ -e "$parts_folder/disk-kernels/bullseye/modules/raid1.ko" ]; }
install_disk-kernels() { install_with_qemu busybox-static cpio lvm2 mdadm xfsprogs xz-utils && tests/parts/disk-kernels.sh; }

has_large-data() { has_root && has mariadbd rsync; }
install_large-data() { apt_install mariadb-server rsync; }

has_netns() { has_root && has ip && works unshare --net nft add table inet trial; }
install_netns() { apt_install iproute2 nftables; }

has_names() { has_netns && [ -x /bin/busybox ]; }
install_names() { install_netns && apt_install busybox-static; }

# The package leaves the firewall off. The tests turn it on only in their own namespaces.
has_ufw() { has ufw; }
install_ufw() { apt_install ufw; }

# It is only unpacked, because the package would turn the firewall on at the next boot.
has_firewalld() { tests/parts/foreign.sh firewalld --built >/dev/null; }
install_firewalld() { apt_install dbus polkitd iptables python3-firewall python3-nftables && tests/parts/foreign.sh firewalld; }

# The engine of Debian unstable, which is only unpacked. It uses the host's runc, because its own needs a newer C library.
has_docker-new() { [ -x "$parts_folder/docker-new/usr/sbin/dockerd" ]; }
install_docker-new() {
  local sid="$parts_folder/docker-new"
  download_from_sid "$sid" docker.io && dpkg-deb --extract "$sid"/archives/containerd_*.deb "$sid" &&
    dpkg-deb --extract "$sid"/archives/docker.io_*.deb "$sid"
}

has_keepalived() { works /usr/sbin/keepalived --version; }
install_keepalived() { apt_install keepalived; }

has_faketime() { compgen -G '/usr/lib/*/faketime/libfaketime.so.1' >/dev/null; }
install_faketime() { apt_install libfaketime; }

# ClusterLabs' fence agents, and OpenIPMI's simulator of a BMC.
has_fencing() { works fence_ipmilan -o metadata && has fence_dummy ipmitool ipmi_sim; }
install_fencing() { apt_install fence-agents openipmi ipmitool; }

has_postgres() { works /usr/lib/postgresql/15/bin/postgres --version && id postgres >/dev/null 2>&1; }
install_postgres() { apt_install postgresql-15; }

has_pgbackrest() { works pgbackrest version; }
install_pgbackrest() { apt_install pgbackrest; }

has_postgres-new() { tests/parts/foreign.sh postgres-new --built >/dev/null; }
install_postgres-new() { tests/parts/foreign.sh postgres-new; }

has_postgres-old() { tests/parts/foreign.sh postgres-old --built >/dev/null; }
install_postgres-old() { tests/parts/foreign.sh postgres-old; }

has_redis() { works /usr/bin/redis-server --version && id redis >/dev/null 2>&1; }
install_redis() { apt_install redis-server; }

has_patroni() { has_postgres && [ -x /usr/bin/patroni ] && has_etcd; }
install_patroni() { apt_install postgresql-15 patroni python3-etcd etcd-server etcd-client; }

has_docker() { has_root && has dockerd && [ -x /bin/busybox ] && docker version >/dev/null 2>&1; }
install_docker() { apt_install busybox-static; }

# Podman opens its storage and its network backend for every command, as it does for the service that the tests start.
has_podman() (
  has_root && has podman && works runc --version && [ -x /bin/busybox ] || exit 1
  folder=$(mktemp -d -t quorate-podman.XXX)
  trap 'rm -rf "$folder"' EXIT
  printf '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "none"\nlock_type = "file"\n[network]\nnetwork_backend = "netavark"\n' \
    >"$folder/containers.conf"
  CONTAINERS_CONF=$folder/containers.conf works podman --root "$folder/root" --runroot "$folder/run" --tmpdir "$folder/tmp" \
    --storage-driver vfs network ls
)
install_podman() {
  apt_install podman runc crun dbus-user-session netavark aardvark-dns slirp4netns uidmap fuse-overlayfs catatonit \
    iptables busybox-static
}

# Rootless Podman needs an account with subordinate ids, access to two devices, and what a user's own systemd needs.
has_podman-rootless() {
  has_podman && has crun slirp4netns newuidmap && [ -e /usr/lib/systemd/user/dbus.socket ] &&
    grep -qs '^quorate-rootless:' /etc/subuid && [ -z "$(find /dev/net/tun /dev/fuse ! -perm -666 2>/dev/null)" ]
}
install_podman-rootless() {
  { has_podman && has crun slirp4netns newuidmap && [ -e /usr/lib/systemd/user/dbus.socket ]; } || install_podman
  id quorate-rootless >/dev/null 2>&1 || useradd -m quorate-rootless
  chmod 666 /dev/net/tun /dev/fuse
}

# The root file system of a Debian host whose init is systemd.
has_systemd() { has_root && [ -e "$parts_folder/unit-root/.done" ] && [ -x "$parts_folder/unit-root/usr/sbin/nft" ]; }
install_systemd() { apt_install mmdebstrap debian-archive-keyring && tests/parts/unit-root.sh; }

# Debian 13 and the images for the site in tests/hosts, with what its client and its certificate authority need.
has_site() { has rsync && has_netns && has_caddy && has_tutorial && [ -c /dev/net/tun ] && [ -e "$parts_folder/site/.done" ]; }
install_site() {
  install_netns && install_caddy && install_tutorial && apt_install rsync mmdebstrap debian-archive-keyring && tests/parts/site-root.sh
}

# Debian's OpenSMTPD, for a host of the site.
has_mail() { [ -e "$parts_folder/site-mail/.done" ]; }
install_mail() { { has_site || install_site; } && tests/parts/site-packages.sh mail opensmtpd; }

# Debian's docker-registry, for a host of the site.
has_site-registry() { [ -e "$parts_folder/site-registry/.done" ]; }
install_site-registry() { { has_site || install_site; } && tests/parts/site-packages.sh registry docker-registry; }

# What the site needs for docs/guides, and the programs of their reader.
has_laptop() { has git ssh ssh-keygen && [ -e "$parts_folder/site-laptop/python.tar" ]; }
install_laptop() {
  { has_site || install_site; } && { has git ssh ssh-keygen || apt_install git openssh-client; } && tests/parts/site-laptop.sh
}

# An emulated guest that has only version 2 of control groups, and a watchdog.
has_cgroup2() { has qemu-system-x86_64 busybox cpio strip && [ -e "$parts_folder/guest-kernel/vmlinuz" ]; }
install_cgroup2() { install_with_qemu busybox-static cpio && tests/parts/guest-kernel.sh; }

has_libvirt() {
  has_root && has libvirtd virsh qemu-img qemu-system-x86_64 setpriv && pkg-config --exists libvirt &&
    [ -e "$parts_folder/machines/.has-disks" ]
}
install_libvirt() {
  install_with_qemu libvirt-daemon-system libvirt-daemon-driver-qemu libvirt-clients libvirt-dev seabios busybox-static \
    cpio pkg-config && tests/parts/machine-parts.sh
}

# The program of the last release, built from this repository's history.
has_released() { tests/parts/released.sh --built last >/dev/null; }
install_released() { tests/parts/released.sh last; }

# The programs of 0.12, 0.8 and 0.5.
has_old-releases() { local it; for it in previous middle oldest; do tests/parts/released.sh --built "$it" >/dev/null || return; done; }
install_old-releases() { local it; for it in previous middle oldest; do tests/parts/released.sh "$it" || return; done; }

# A Python client generated from the API of release 0.5.
has_python() { [ -x "$(tests/parts/python.sh --built)" ]; }
install_python() { { python3 -c 'import ensurepip' 2>/dev/null || apt_install python3-venv; } && tests/parts/python.sh; }

# Other makers' programs: see foreign.sh.
# An environment that root has made may lead to a Python that other accounts cannot run.
has_environment() { local bin && bin=$(tests/parts/foreign.sh "$1" --built) && [ -x "$bin/python" ]; } # PART
install_environment() { { python3 -c 'import ensurepip' 2>/dev/null || apt_install python3-venv; } && tests/parts/foreign.sh "$1"; }
has_testers() { has_environment testers; }
install_testers() { install_environment testers; }
has_linters() { has_environment linters; }
install_linters() { install_environment linters; }
has_formats() { has bsdtar xz zstd pzstd && has_environment formats; }
install_formats() { apt_install libarchive-tools xz-utils zstd python3-venv && tests/parts/foreign.sh formats; }
has_imports() { has_root && tests/parts/foreign.sh imports --built >/dev/null; }
install_imports() { apt_install python3-venv && tests/parts/foreign.sh imports; }
has_prometheus() { tests/parts/foreign.sh prometheus --built >/dev/null; }
install_prometheus() { tests/parts/foreign.sh prometheus; }
has_collector() { tests/parts/foreign.sh collector --built >/dev/null; }
install_collector() { tests/parts/foreign.sh collector; }

# Java and Node.js, as services and as clients of the API.
has_runtimes() { works javac -version && works node --version; }
install_runtimes() { apt_install default-jdk-headless nodejs; }

has_hcloud() { works hcloud version; }
install_hcloud() { apt_install hcloud-cli; }

has_restic() { works restic version; }
install_restic() { apt_install restic; }
# Two later releases: that of conda-forge, and that of Debian unstable, which is only unpacked.
has_restic-new() { [ -x "$parts_folder/restic-new/bin/restic" ] && [ -x "$parts_folder/restic-new/sid/usr/bin/restic" ]; }
install_restic-new() {
  local sid="$parts_folder/restic-new/sid"
  tests/parts/foreign.sh restic-new && download_from_sid "$sid" restic && dpkg-deb --extract "$sid"/archives/restic_*.deb "$sid"
}
has_minio() { has curl && tests/parts/foreign.sh minio --built >/dev/null; }
install_minio() { { has curl || apt_install curl; } && tests/parts/foreign.sh minio; }
has_sshd() { has_root && has ssh ssh-keygen && [ -x "$parts_folder/sshd/usr/sbin/sshd" ]; }
install_sshd() { { has ssh ssh-keygen || apt_install openssh-client; } && apt_install libwrap0 && tests/parts/sshd.sh; }

has_haproxy() { works /usr/sbin/haproxy -v; }
install_haproxy() { apt_install haproxy; }

has_caddy() { works caddy version && has pebble pebble-challtestsrv openssl curl python3; }
install_caddy() { apt_install caddy pebble openssl curl python3; }

has_visitors() { has chromium wrk; }
install_visitors() { apt_install chromium wrk; }

has_registry() { works docker-registry --version; }
install_registry() { apt_install docker-registry; }

has_tutorial() { has sudo curl && [ -d /usr/lib/python3/dist-packages/psycopg2 ]; }
install_tutorial() { apt_install sudo curl python3-psycopg2; }

# The compilers for arm64, and an emulator.
arm64_target=aarch64-unknown-linux-gnu
has_arm64() { has aarch64-linux-gnu-gcc ld.lld qemu-aarch64-static && [ -d "$(rustc --print target-libdir --target $arm64_target)" ]; }
install_arm64() { rustup target add $arm64_target && apt_install gcc-aarch64-linux-gnu libc6-dev-arm64-cross lld qemu-user-static; }

has_nginx() { works /usr/sbin/nginx -v; }
install_nginx() { apt_install nginx; }

has_etcd() { works etcd --version && has etcdctl; }
install_etcd() { apt_install etcd-server etcd-client; }

# With `ip`, the members get a network of their own, in which only their bytes are counted.
has_serf() { has serf ip; }
install_serf() { apt_install serf iproute2; }

has_nomad() { tests/parts/foreign.sh nomad --built >/dev/null; }
install_nomad() { tests/parts/foreign.sh nomad; }

# An image for `quorate bench start`, whose only file is BusyBox as /bin/sleep.
has_bench-image() { docker image inspect quorate-bench >/dev/null 2>&1; }
install_bench-image() {
  { [ -x /bin/busybox ] && ! ldd /bin/busybox >/dev/null 2>&1; } || apt_install busybox-static || return 1
  tar --create --dereference --directory / --transform s/busybox/sleep/ bin/busybox | docker import - quorate-bench
}

has_shellcheck() { has shellcheck; }
install_shellcheck() { apt_install shellcheck; }

has_deny() { cargo deny --version >/dev/null 2>&1; }
