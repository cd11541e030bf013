//! Two copies at once of files under drawn writes. Each has to equal its frozen source. `QUORATE_CASES` sets their
//! number. `QUORATE_SEED` repeats the writes, but not how they interleave with the reads.

use std::sync::RwLock;
use std::thread;
use std::time::Duration;

use quorate_host::beneath::OpenFolder;
use quorate_host::lock::lock;
use rustix::fs::stat;

use super::writes::{DrawnWriter, STEADY};
use super::{EXT4, TestDisk, XFS, read_files};
use crate::scrub::scrub_folder;
use crate::stamps::FileStamp;
use crate::tracking::WriteTracker;

pub(super) fn read_setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

fn copy_repeatedly(disk: &TestDisk, name: &str, count: u64, stillness: &RwLock<()>) {
    let mut pair = disk.create_pair(name);
    pair.tuning.large_from_bytes = 0;
    for number in 0..count {
        pair.tuning.watch_from_entries = if number % 2 == 0 { 0 } else { u64::MAX };
        pair.tuning.calm_seconds = if number % 3 == 0 { 0 } else { 2 };
        let mut expected = Vec::new();
        if number % 10 == 1 {
            pair.copy().unwrap();
            let _stopped = stillness.read().unwrap();
            pair.write(pair.read(false, || ()).unwrap()).unwrap();
            expected = read_files(&pair.source);
        } else {
            let mut frozen = None;
            let at_freeze = |begins| {
                if begins {
                    frozen = Some(stillness.read().unwrap());
                } else {
                    expected = read_files(&pair.source);
                    drop(frozen.take());
                }
            };
            pair.write(pair.read_frozen(|| (), at_freeze).unwrap()).unwrap();
            // A sound copy that passed for a rotten one would block a failover.
            scrub_folder(&OpenFolder::open(&pair.copy).unwrap(), &pair.manifest, 0, usize::MAX).unwrap();
        }
        assert!(read_files(&pair.copy) == expected, "copy {number} differs from its source");
    }
}

/// Returns how often the steady file was read in full.
fn check_drawn_copies(disk: &TestDisk) -> u64 {
    let count = read_setting("QUORATE_CASES", 4);
    let mut writer = DrawnWriter::new(disk.state.path(), read_setting("QUORATE_SEED", 1));
    let stillness = &RwLock::new(());
    let mut changes = 0;
    thread::scope(|scope| {
        let copies =
            ["a", "b"].map(|name| scope.spawn(move || copy_repeatedly(disk, name, count / 2, stillness)));
        while !copies.iter().all(|copy| copy.is_finished()) {
            let running = stillness.write().unwrap();
            writer.change_something();
            drop(running);
            changes += 1;
            thread::sleep(Duration::from_millis(1));
        }
    });
    let steady = FileStamp::of_stat(&stat(disk.state.path().join(STEADY)).unwrap());
    let full_reads = lock(&disk.tracker.find_ledger(&steady).unwrap()).gaps;
    println!("{count} equal copies under {changes} changes; {full_reads} looks did not rely on the trace");
    full_reads
}

#[test]
fn traced_copies_on_ext4_equal_their_frozen_source() {
    assert!(check_drawn_copies(&TestDisk::new(EXT4, "rw")) < 5);
}

#[test]
fn traced_copies_on_xfs_equal_their_frozen_source() {
    assert!(check_drawn_copies(&TestDisk::new(XFS, "rw")) < 5);
}

#[test]
fn copies_without_a_trace_equal_their_frozen_source() {
    let mut disk = TestDisk::new(XFS, "rw");
    disk.tracker = WriteTracker::new(disk.outside.path(), false);
    check_drawn_copies(&disk);
}
