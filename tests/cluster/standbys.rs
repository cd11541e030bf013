//! Standby copies on real nodes, of an SQLite database under writes and of a file that is written through `mmap`.
//! `QUORATE_COPIES` sets how many copies are checked.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_copies::standby_store::StandbyStore;
use quorate_host::layout::DataLayout;
use quorate_host::system::boot_now;
use quorate_model::units::BootMs;
use quorate_rig::wait::{SOON, await_some};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::data::{await_visits, describe_data};
use crate::cluster::rig::{Cluster, send};

const LEDGER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/ledger.py");
/// The indexes of the node on which `db/0` starts, and of the node that keeps its copy.
const HOME: usize = 1;
const STANDBY: usize = 2;

fn deploy_ledger(cluster: &Cluster, mut state: Value) {
    state["dir"] = json!("data");
    state["copies"] = json!(1);
    let spec = json!({"command": ["python3", LEDGER, "run"]});
    let placement = json!({"constraints": ["node != n1"]});
    let db = json!({"name": "db", "state": state, "spec": spec, "placement": placement, "stop": {"grace": "200ms"}});
    // On a busy machine, n2 may be in doubt at the moment of the placement.
    cluster.done(0, &["cordon", "n3"]);
    cluster.deploy(0, &db.to_string());
    await_visits(cluster, HOME, &["n2"]);
    cluster.done(0, &["uncordon", "n3"]);
}

/// Forms a cluster with this lease. The lease has to outlast the stalls of a busy machine, and any absence of a node
/// that must not cause a failover.
fn form_with_lease(lease: &str) -> Cluster {
    let cluster = Cluster::formed(3);
    cluster.done(0, &["settings", "set", &format!("heartbeat.timeout={lease}")]);
    cluster
}

fn state_dir(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.data(at).join("instances/db.0/data")
}

/// Returns the round that the `mmap` writer has reached in this folder.
fn read_round(folder: &Path) -> u64 {
    let mut bytes = [0; 8];
    File::open(folder.join("mapped")).unwrap().read_exact_at(&mut bytes, 0).unwrap();
    u64::from_ne_bytes(bytes)
}

/// Copies the files that change. The check opens the database, which must not change the original.
fn copy_files(folder: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    for name in ["ledger.db", "ledger.db-journal", "mapped"] {
        let _missing_files_fail_the_check =
            fs::read(folder.join(name)).and_then(|bytes| fs::write(copy.path().join(name), bytes));
    }
    copy
}

fn check_whole(folder: &Path) -> Result<(), String> {
    let output = Command::new("python3").args([LEDGER, "check"]).arg(folder).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

fn open_store(cluster: &Cluster) -> StandbyStore {
    StandbyStore::new(&DataLayout::new(cluster.data(STANDBY)), "db/0".parse().unwrap())
}

/// Waits for a standby copy that was requested after this time, and checks it. Returns its time and its round.
#[track_caller]
fn check_next_copy(cluster: &Cluster, after: BootMs) -> (BootMs, u64) {
    let store = open_store(cluster);
    let find = || {
        store
            .find_copy()
            .filter(|copy| !copy.is_pending)
            .map(|copy| (copy.record.asked_at, copy.to_found_folder().report.path))
    };
    let (asked_at, files) = await_some("the standby has a new copy", || {
        let found = find().filter(|(asked_at, _)| *asked_at > after).ok_or("none")?;
        let files = copy_files(Path::new(&found.1));
        if find().as_ref() == Some(&found) { Ok((found.0, files)) } else { Err("it was replaced".to_owned()) }
    });
    check_whole(files.path()).unwrap();
    (asked_at, read_round(files.path()))
}

#[test]
fn every_copy_of_sqlite_and_of_a_mapped_file_is_whole_and_a_drain_starts_from_it() {
    let count = std::env::var("QUORATE_COPIES").map_or(15, |text| text.parse().unwrap());
    let mut cluster = form_with_lease("60s");
    deploy_ledger(&cluster, json!({"every": "100ms", "pause": "5s", "max_loss": "5m"}));
    let first = check_next_copy(&cluster, boot_now());
    let mut last = first;
    for number in 1..count {
        // Each of the two nodes is killed now and then, at a different point of a copy each time.
        if number % 10 == 0 {
            let victim = [HOME, STANDBY][number / 10 % 2];
            std::thread::sleep(Duration::from_millis(number as u64 * 7 % 250));
            cluster.kill(victim);
            // A standby that is killed while it applies a journal finishes that only when it starts again.
            if victim == HOME || !open_store(&cluster).find_copy().unwrap().is_pending {
                assert!(check_next_copy(&cluster, BootMs(0)) >= last);
            }
            cluster.start(victim, &[]);
        }
        let next = check_next_copy(&cluster, last.0);
        assert!(next.1 >= last.1, "copy {number} is older than the one before");
        last = next;
    }
    assert!(last.1 > first.1, "nothing was written");
    println!(
        "{count} whole copies in {}, over {} rounds",
        last.0.duration_since(first.0).format_rounded(),
        last.1 - first.1
    );
    await_some("a copy without a freeze fails the same check", || {
        let checked = check_whole(copy_files(&state_dir(&cluster, HOME)).path());
        checked.err().filter(|why| why.contains("Error: torn")).ok_or_else(|| "it is whole".to_owned())
    });

    let store = open_store(&cluster);
    // While the file is open, no other one can get the number of its inode.
    let copied = await_some("the archive is found in the copy", || {
        let folder = store.find_copy().ok_or("there is no copy")?.to_found_folder().report.path;
        File::open(Path::new(&folder).join("archive")).map_err(|error| error.to_string())
    });
    cluster.done(0, &["drain", "n2", "--wait"]);
    await_visits(&cluster, STANDBY, &["n2", "n3"]);
    let operations = cluster.list(0, "operations").unwrap();
    let histories = operations["items"].as_array().unwrap().iter().filter_map(|it| it["history"].as_array());
    let notes = histories.flatten().filter_map(|note| note["text"].as_str());
    let sent = notes.filter_map(|text| {
        text.strip_prefix("copied ")?.strip_suffix(" bytes in pass 1")?.parse::<u64>().ok()
    });
    assert!(sent.min().unwrap() < 8 << 20, "the archive of 16 MiB was sent again: {operations}");
    let [old, new] = [HOME, STANDBY].map(|at| fs::read(state_dir(&cluster, at).join("archive")).unwrap());
    assert!(old == new);
    let taken = fs::metadata(state_dir(&cluster, STANDBY).join("archive")).unwrap();
    assert_eq!(taken.ino(), copied.metadata().unwrap().ino(), "the move made a second copy");
    cluster.done(0, &["stop", "db", "--wait"]);
    check_whole(&state_dir(&cluster, STANDBY)).unwrap();
}

/// Returns true if the instance writes nothing for this long.
fn stands_still(folder: &Path, time: Duration) -> bool {
    let round = read_round(folder);
    let began = Instant::now();
    while read_round(folder) == round && began.elapsed() < time {
        std::thread::sleep(Duration::from_millis(1));
    }
    read_round(folder) == round
}

/// Kills the process of the home node between its requests to freeze and to thaw the instance.
fn kill_during_freeze(cluster: &mut Cluster) {
    let folder = state_dir(cluster, HOME);
    let began = Instant::now();
    loop {
        assert!(began.elapsed() < SOON, "no freeze was seen");
        if stands_still(&folder, Duration::from_millis(4)) {
            cluster.signal(HOME, Signal::STOP);
            if stands_still(&folder, Duration::from_secs(1)) {
                return cluster.kill(HOME);
            }
            cluster.signal(HOME, Signal::CONT);
        }
    }
}

#[test]
fn a_node_that_is_killed_during_a_freeze_leaves_nothing_frozen_even_if_its_guard_dies_too() {
    let mut cluster = form_with_lease("60s");
    deploy_ledger(&cluster, json!({"every": "100ms", "pause": "3s", "max_loss": "5m"}));
    let pid = cluster.running(0, "db", 1)[0]["pid"].as_u64().unwrap();
    let guard = quorate_host::system::ProcessStat::read(u32::try_from(pid).unwrap()).unwrap().parent;
    for kills_guard in [false, true] {
        check_next_copy(&cluster, boot_now());
        cluster.await_armed(HOME);
        kill_during_freeze(&mut cluster);
        if kills_guard {
            send(guard, Signal::KILL);
        }
        assert!(!stands_still(&state_dir(&cluster, HOME), Duration::from_secs(20)), "it stays frozen");
        check_next_copy(&cluster, BootMs(0));
        cluster.start(HOME, &[]);
    }
    assert_eq!(cluster.running(0, "db", 1)[0]["pid"], pid);
}

#[test]
fn an_instance_fails_over_to_its_standby_and_the_loss_is_named() {
    let mut cluster = form_with_lease("6s");
    deploy_ledger(&cluster, json!({"every": "1s", "pause": "5s", "max_loss": "5m"}));
    let (_, round) = check_next_copy(&cluster, boot_now());
    cluster.await_armed(HOME);
    cluster.await_text("what-if n2", "on its standby copy, and loses up to");
    cluster.kill(HOME);
    await_visits(&cluster, STANDBY, &["n2", "n3"]);
    assert!(read_round(&state_dir(&cluster, STANDBY)) >= round);
    cluster.await_text("why db", "db/0 started on a standby copy, and left up to");
    // The instance outlived its node process by most of a lease, and the loss has to include that time.
    let lost_ms = describe_data(&cluster, "db/0")["displaced"][0]["lost_ms"].as_u64().unwrap();
    assert!((2_000..300_000).contains(&lost_ms), "{lost_ms}");

    // The former home becomes the standby, and keeps the data that were left there.
    let left = read_round(&state_dir(&cluster, HOME));
    cluster.start(HOME, &[]);
    cluster.await_text("why db/0", "n2 keeps a standby copy of db/0");
    assert_eq!(read_round(&state_dir(&cluster, HOME)), left);
    cluster.await_text("status", "HEALTHY");
    cluster.await_text("status", "quorate state db/0");
    cluster.await_text("state db/0", "--use-copy n2@");
}

#[test]
fn a_snapshot_that_is_too_old_raises_an_alert_and_is_used_only_by_an_operator() {
    let mut cluster = form_with_lease("6s");
    let with_snapshot = |command: &[&str]| json!({"every": "500ms", "max_loss": "2s", "snapshot": command});
    deploy_ledger(&cluster, with_snapshot(&["python3", LEDGER, "snapshot"]));
    assert_eq!(check_next_copy(&cluster, boot_now()).1, 0, "the snapshot resets the round");
    deploy_ledger(&cluster, with_snapshot(&["true"]));
    cluster
        .await_text("alerts", "older than state.max_loss (2s); copying fails: state.snapshot wrote nothing");
    cluster.await_armed(HOME);
    cluster.kill(HOME);
    cluster.await_text("why db/0", "The standby copy on n3 lacks up to");
    assert!(!state_dir(&cluster, STANDBY).exists());
    cluster.done(0, &["state", "db/0", "--use-copy", "n3", "--confirm", "db/0"]);
    await_visits(&cluster, STANDBY, &["n2", "n3"]);
}

#[test]
fn the_first_copy_is_soon_replaced_because_it_may_show_half_created_data() {
    let cluster = form_with_lease("60s");
    let began = boot_now();
    deploy_ledger(&cluster, json!({"every": "1h", "pause": "5s", "max_loss": "all"}));
    check_next_copy(&cluster, BootMs(began.0 + 5_000));
}
