//! Nodes whose disk is full, out of inodes or read-only: they name the cause, stay safe, and continue by themselves.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_rig::parts::require_root;
use quorate_rig::wait::await_some;

use crate::cluster::rig::{Cluster, http_get, never_twice, record, workload};

/// Writes must continue within this time after the disk has recovered.
const RECOVERY_TIME: Duration = Duration::from_secs(15);
/// A lease that outlasts a restart of the node on a busy machine.
const LONG_LEASE: &str = "heartbeat: {interval: 250ms, timeout: 8s}\n\
    timing: {raft_heartbeat: 50ms, election_min: 300ms, election_max: 600ms}\nservice: {min_uptime: 0s}\n";

/// A small file system in memory. Create it before the cluster, so that it is unmounted after the nodes have ended.
pub(super) struct Disk(tempfile::TempDir);

impl Disk {
    pub(super) fn new() -> Self {
        require_root();
        let disk = Self(tempfile::Builder::new().prefix("quorate-disk-").tempdir().unwrap());
        assert!(disk.mount("size=96m,nr_inodes=1000,mode=755"));
        disk
    }

    fn mount(&self, options: &str) -> bool {
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", options, "tmpfs"])
            .arg(self.0.path())
            .output()
            .unwrap()
            .status
            .success()
    }

    pub(super) fn resize(&self, mib: u64) {
        assert!(self.mount(&format!("remount,size={mib}m")));
    }

    /// Makes `path` a folder on this disk.
    pub(super) fn hold(&self, path: &Path) {
        fs::create_dir(self.0.path().join("data")).unwrap();
        std::os::unix::fs::symlink(self.0.path().join("data"), path).unwrap();
    }

    fn filler(&self) -> PathBuf {
        self.0.path().join("filler")
    }

    /// Takes all the free space.
    fn fill(&self) {
        let mut file = OpenOptions::new().create(true).append(true).open(self.filler()).unwrap();
        let block = vec![1; 1 << 20];
        while file.write_all(&block).is_ok() {}
    }

    fn free_mib(&self, mib: u64) {
        let file = OpenOptions::new().write(true).open(self.filler()).unwrap();
        file.set_len(file.metadata().unwrap().len().saturating_sub(mib << 20)).unwrap();
    }

    fn empty(&self) {
        fs::remove_file(self.filler()).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

fn prepare_cluster(count: usize) -> Cluster {
    let mut cluster = Cluster::prepared(count);
    for at in 0..count {
        cluster.members[at].timing = LONG_LEASE;
        cluster.append(at, "");
    }
    cluster
}

/// Waits until the output of a command contains `text`, whether the command succeeds or not.
#[track_caller]
fn await_output(cluster: &Cluster, at: usize, arguments: &[&str], text: &str) {
    await_some(&format!("{arguments:?} on node {at} says {text:?}"), || {
        let output = cluster.run(at, arguments);
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        if said.contains(text) { Ok(()) } else { Err(said) }
    });
}

#[track_caller]
fn await_health(cluster: &Cluster, at: usize, code: u16, text: &str) {
    await_some(&format!("/healthz answers {code} with {text:?}"), || {
        let answer = http_get(cluster.members[at].http, "/healthz").map_err(|error| error.to_string())?;
        if answer.starts_with(&format!("HTTP/1.1 {code}")) && answer.contains(text) {
            Ok(())
        } else {
            Err(answer)
        }
    });
}

/// Waits until every command that describes the cluster names a node's problem.
#[track_caller]
fn await_named(cluster: &Cluster, at: usize, node: &str, text: &str) {
    for arguments in [&["status"][..], &["why", node], &["alerts"], &["doctor"]] {
        await_output(cluster, at, arguments, &format!("{node} {text}"));
    }
}

/// Writes a large value once. Returns the error message if that fails.
fn put_large(cluster: &Cluster, at: usize, key: &str) -> Result<(), String> {
    let file = cluster.dir.path().join("value");
    fs::write(&file, "v".repeat(500_000)).unwrap();
    let output = cluster.run(at, &["kv", "put", key, "-f", file.to_str().unwrap()]);
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

/// Checks that every node soon accepts a write, after its disk has just recovered.
#[track_caller]
fn assert_writes_continue(cluster: &Cluster, key: &str) {
    let began = Instant::now();
    (0..cluster.members.len()).for_each(|at| cluster.put(at, key, "written"));
    println!("{key}: writes continued after {:?}", began.elapsed());
    assert!(began.elapsed() < RECOVERY_TIME, "{:?}", began.elapsed());
    (0..cluster.members.len()).for_each(|at| await_health(cluster, at, 200, "ok"));
}

fn count_starts(path: &Path) -> usize {
    record(path).iter().map(|line| line.pid).collect::<std::collections::BTreeSet<_>>().len()
}

#[test]
fn timed_three_nodes_continue_after_a_full_disk_on_a_follower_the_leader_and_all() {
    let disks = [Disk::new(), Disk::new(), Disk::new()];
    let cluster = prepare_cluster(3);
    disks.iter().enumerate().for_each(|(at, disk)| disk.hold(&cluster.data(at)));
    let cluster = cluster.form();
    let name = |at: usize| cluster.members[at].name.as_str();
    let leader = await_some("a node leads", || cluster.leader(0));
    let follower = (leader + 1) % 3;
    let runs = cluster.dir.path().join("web.jsonl");
    let placement = format!("placement: {{constraints: [node == {}]}}", name(follower));
    cluster.deploy(leader, &workload("web", &placement, &runs));
    cluster.running(leader, "web", 1);

    // First a follower's disk fills. The others keep writing until the follower's reserve is used up and its log stops.
    let mut acknowledged = Vec::new();
    await_some("the follower's log stops", || {
        disks[follower].fill();
        let key = format!("large{}", acknowledged.len());
        put_large(&cluster, leader, &key)?;
        acknowledged.push(key);
        let answer = http_get(cluster.members[follower].http, "/readyz").unwrap_or_default();
        if answer.contains("cannot write") { Ok(()) } else { Err(answer) }
    });
    for at in [follower, leader] {
        await_named(&cluster, at, name(follower), "cannot write: its disk is full");
    }
    await_health(&cluster, follower, 503, "its disk is full");
    await_output(&cluster, follower, &["kv", "put", "refused", "x"], "its disk is full");
    disks[follower].empty();
    assert_writes_continue(&cluster, "follower");

    // A leader whose disk is full hands over its leadership.
    let leader = await_some("a node leads", || cluster.leader(0));
    disks[leader].fill();
    await_some("another node leads", || match cluster.leader(leader)? {
        now if now == leader => Err("it still leads".to_owned()),
        _ => Ok(()),
    });
    await_output(&cluster, (leader + 1) % 3, &["status"], "its disk is full");
    cluster.put(leader, "meanwhile", "written");
    disks[leader].empty();
    assert_writes_continue(&cluster, "leader");

    // With all three disks full, new data are refused, and the reserves let the cluster still make decisions.
    disks.iter().for_each(Disk::fill);
    for at in 0..3 {
        await_health(&cluster, at, 503, "its disk is full");
        await_output(&cluster, at, &["status"], "are refused until a majority");
    }
    await_output(&cluster, 0, &["kv", "put", "probe", "x"], "its disk is full");
    (0..3)
        .for_each(|at| assert!(put_large(&cluster, at, "refused").unwrap_err().contains("its disk is full")));
    cluster.done(0, &["cordon", name(leader)]);
    disks.iter().for_each(Disk::empty);
    assert_writes_continue(&cluster, "all");

    for key in &acknowledged {
        assert_eq!(cluster.get(follower, key).len(), 500_000);
    }
    for key in ["follower", "meanwhile", "leader"] {
        assert_eq!(cluster.get(follower, key), "written");
    }
    assert_eq!(cluster.run(0, &["kv", "get", "refused"]).status.code(), Some(4));
    assert_eq!(count_starts(&runs), 1, "the service was never interrupted");
}

#[test]
fn timed_a_single_node_warns_refuses_and_can_be_started_on_a_full_or_read_only_disk() {
    let disk = Disk::new();
    let cluster = prepare_cluster(1);
    disk.hold(&cluster.data(0));
    let mut cluster = cluster.form();
    let runs = cluster.dir.path().join("web.jsonl");
    cluster.deploy(0, &workload("web", "", &runs));
    cluster.running(0, "web", 1);
    cluster.put(0, "before", "written");

    disk.fill();
    await_named(&cluster, 0, "n1", "cannot write new data: its disk is full");
    assert!(put_large(&cluster, 0, "refused").unwrap_err().contains("its disk is full"));
    disk.free_mib(7);
    await_named(&cluster, 0, "n1", "is running out of space");
    await_health(&cluster, 0, 200, "nearly full");
    cluster.done(0, &["silence", "node/n1/disk", "--for", "1m"]);
    disk.empty();

    let files = disk.0.path().join("files");
    fs::create_dir(&files).unwrap();
    assert!((0..1_000).any(|number| File::create(files.join(number.to_string())).is_err()));
    await_health(&cluster, 0, 503, "inodes are free");
    fs::remove_dir_all(files).unwrap();
    assert_writes_continue(&cluster, "inodes");
    await_health(&cluster, 0, 200, "\r\n\r\nok\n");
    assert_eq!(count_starts(&runs), 1, "the service was never interrupted");

    // The first start on a full disk uses the reserve. The second finds none, and waits.
    cluster.kill(0);
    disk.fill();
    cluster.start(0, &[]);
    assert_eq!(cluster.get(0, "before"), "written");
    cluster.kill(0);
    disk.fill();
    cluster.start(0, &[]);
    await_health(&cluster, 0, 503, "n1 cannot write: its disk is full");
    await_named(&cluster, 0, "n1", "cannot write: its disk is full");
    // The node restarts with the config that it was started with.
    fs::write(cluster.file(0), "half: [edited").unwrap();
    disk.empty();
    assert_writes_continue(&cluster, "started full");
    assert_eq!(cluster.get(0, "before"), "written");
    cluster.running(0, "web", 1);
    never_twice(&runs);

    // A file system can become read-only only if no file is open for writing, so a read-only bind mount is used.
    cluster.kill(0);
    cluster.append(0, "");
    let data = disk.0.path().join("data");
    let mount = |options| Command::new("mount").args(["-o", options]).args([&data, &data]).status().unwrap();
    assert!(mount("bind,ro").success());
    cluster.start(0, &[]);
    await_health(&cluster, 0, 503, "its disk is read-only");
    await_output(&cluster, 0, &["doctor"], "its disk is read-only");
    await_output(&cluster, 0, &["kv", "put", "refused", "x"], "its disk is read-only");
    assert!(mount("remount,bind,rw").success());
    assert_writes_continue(&cluster, "started read-only");
    never_twice(&runs);
}

#[test]
fn timed_a_write_that_fails_without_warning_names_its_cause_and_the_node_recovers() {
    // Only the log is on the small disk, so the node's checks of its data directory find nothing.
    let disk = Disk::new();
    let cluster = prepare_cluster(1);
    fs::create_dir(cluster.data(0)).unwrap();
    disk.hold(&cluster.data(0).join("raft"));
    let cluster = cluster.form();
    disk.fill();
    let mut acknowledged = Vec::new();
    let error = await_some("a write fails", || {
        let key = format!("large{}", acknowledged.len());
        let error = put_large(&cluster, 0, &key).err();
        acknowledged.extend(error.is_none().then_some(key));
        error.ok_or_else(|| "it was acknowledged".to_owned())
    });
    assert!(error.contains("No space left on device"), "{error}");
    await_output(&cluster, 0, &["status"], "No space left on device");
    await_health(&cluster, 0, 503, "No space left on device");
    disk.empty();
    assert_writes_continue(&cluster, "after");
    for key in &acknowledged {
        assert_eq!(cluster.get(0, key).len(), 500_000);
    }
}

#[test]
fn root_a_disk_at_90_percent_names_its_largest_user() {
    let disk = Disk::new();
    let mut cluster = prepare_cluster(1);
    cluster.members[0].wrapper = ["env", "-u", "QUORATE_NO_ROOM_WARNINGS"].map(str::to_owned).into();
    disk.hold(&cluster.data(0));
    let cluster = cluster.form();
    let space = rustix::fs::statvfs(disk.0.path()).unwrap();
    let logs = cluster.data(0).join("logs");
    fs::create_dir_all(&logs).unwrap();
    fs::write(logs.join("large"), vec![1_u8; (space.f_bavail * space.f_frsize) as usize - (7 << 20)])
        .unwrap();
    for arguments in [&["why", "n1"][..], &["doctor"]] {
        await_output(&cluster, 0, arguments, "Its largest users: the logs of services");
    }
    await_output(&cluster, 0, &["alerts"], "node/n1/low_disk");
}
