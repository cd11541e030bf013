//! Runs some of the tests again in a guest that has only cgroup v2.

use std::fs;
use std::path::Path;

use quorate_rig::parts::require;

use crate::guest::{Guest, which};

/// Tests whose assertions hold at the speed of an emulated processor.
const TESTS: [&str; 10] = [
    "limits::the_guard_comes_before_instances_which_do_not_inherit_its_priority",
    "limits::one_that_takes_too_much_memory_is_told_as_out_of_memory",
    "contract::process::timed_a_quarter_of_a_core_is_a_quarter",
    "limits::one_that_forks_without_end_is_held",
    "limits::limits_are_set_and_last_over_a_restart_in_place",
    "lifecycle::an_instance_runs_stops_within_its_grace_and_leaves_its_token",
    "lifecycle::timed_one_that_ignores_the_signal_is_killed_after_its_grace",
    "lifecycle::ends_are_told_apart_and_stay_on_view",
    "lifecycle::old_tokens_are_refused_and_a_stop_of_nothing_raises_the_token",
    "lifecycle::an_unhealthy_run_makes_room_for_the_next_in_place",
];

#[test]
fn limits_and_ends_hold_where_there_is_only_version_2() {
    let guest = Guest::new();
    guest.run("", &TESTS);
}

/// The programs that a rootless Podman and its account's systemd need. The runtime is crun, because runc takes 15 s to
/// start a container under emulation.
const PROGRAMS: [&str; 8] =
    ["podman", "conmon", "crun", "newuidmap", "newgidmap", "dbus-daemon", "setpriv", "tar"];
const UNSEEN: [&str; 2] = ["/usr/lib/systemd/systemd", "/usr/lib/podman/netavark"];
const SETTINGS: [&str; 4] = [
    "/usr/lib/systemd/user",
    "/usr/share/dbus-1/session.conf",
    "/etc/containers/policy.json",
    "/etc/containers/registries.conf",
];

/// Does what systemd does at a login: gives the account a cgroup subtree, a runtime folder and its own systemd. `GOGC`
/// is raised because garbage collection takes a quarter of Podman's time, and the guest has enough memory.
const SESSION: &str = "
U=1001; G=/sys/fs/cgroup
for part in user.slice user-$U.slice user@$U.service; do
  echo '+cpu +memory +pids' >$G/cgroup.subtree_control
  G=$G/$part; mkdir $G
done
mkdir -p /run/systemd/system /run/user/$U /home/it
chown $U:$U $G $G/cgroup.procs $G/cgroup.subtree_control $G/cgroup.threads /run/user/$U /home/it
chmod 700 /run/user/$U
chmod 666 /dev/null /dev/zero /dev/random /dev/urandom
mount --make-rshared /
W=/etc/systemd/user/sockets.target.wants; mkdir -p $W
ln -s /usr/lib/systemd/user/dbus.socket /usr/lib/systemd/user/podman.socket $W
(echo 0 >$G/cgroup.procs; cd /home/it; exec env -i PATH=/bin:/sbin HOME=/home/it USER=quorate-rootless GOGC=800 \\
  XDG_RUNTIME_DIR=/run/user/$U /usr/bin/setpriv --reuid $U --regid $U --clear-groups /lib/systemd/systemd --user) &
until [ -S /run/user/$U/podman/podman.sock ]; do sleep 0.1; done
";

#[test]
fn limits_of_a_rootless_podman_hold_where_there_is_only_version_2() {
    let files = UNSEEN.iter().chain(&SETTINGS);
    let there = PROGRAMS.iter().all(|program| which(program).exists())
        && files.into_iter().all(|path| Path::new(path).exists());
    require("podman-rootless", there);
    let guest = Guest::new();
    for program in PROGRAMS.iter().map(|program| which(program)).chain(UNSEEN.iter().map(Into::into)) {
        guest.program(&program);
    }
    for path in SETTINGS.iter().map(Path::new) {
        let inner = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        let files = inner.chain([path.to_path_buf()]).filter(|file| file.is_file());
        files.for_each(|file| guest.put(&file, &file));
    }
    guest.write(
        "/etc/passwd",
        "root:x:0:0:root:/tmp:/bin/sh\nquorate-rootless:x:1001:1001::/home/it:/bin/sh\n",
    );
    guest.write("/etc/group", "root:x:0:\nquorate-rootless:x:1001:\n");
    for path in ["/etc/subuid", "/etc/subgid"] {
        guest.write(path, "quorate-rootless:100000:65536\n");
    }
    // The guest's kernel has only in-memory file systems. Seccomp filters are slow to build under emulation.
    guest.write("/etc/containers/storage.conf", "[storage]\ndriver = \"vfs\"\n");
    guest.write(
        "/etc/containers/containers.conf",
        "[engine]\ncgroup_manager = \"systemd\"\nevents_logger = \"file\"\nruntime = \"crun\"\nservice_timeout = 0\n\
         [network]\nnetwork_backend = \"netavark\"\n[containers]\nseccomp_profile = \"unconfined\"\n",
    );
    let tests = [
        "contract::rootless::one_that_takes_too_much_memory_is_told_so",
        "contract::rootless::timed_a_quarter_of_a_core_is_a_quarter",
    ];
    let said = guest.run(SESSION, &tests);
    let share =
        said.lines().find_map(|line| line.strip_prefix("Rootless: ")?.split(' ').next()?.parse().ok());
    let share: u32 = share.expect("its share of a core is told");
    println!("{share} thousandths of a core where 250 are the limit");
    assert!((225..=275).contains(&share), "{share} thousandths of a core");
}
