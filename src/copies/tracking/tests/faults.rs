//! Plants faults in a real trace. Each has to end in a copy that equals its source, or in none.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_host::lock::lock;

use super::{MIB, TestDisk, copy_frozen, read_files};
use crate::fidelity_tests::run_script;
use crate::support_tests::await_calm;
use crate::tracking::disk::find_disk;
use crate::tracking::extents::write_back;
use crate::tracking::pages::PAGE_BYTES;
use crate::tracking::trace::DiskTrace;
use crate::tracking::trace_buffer::lock_buffers;
use crate::tracking::{MissedWrite, Untraced, WriteTracker};

fn write_row(table: &File, at: u64) {
    table.write_all_at(b"row", at).unwrap();
    write_back(table).unwrap();
}

/// From now on, all events arrive and add up, but seem to lie before the start of the file system.
fn misplace_events(disk: &TestDisk) {
    lock(&disk.trace()).disk.start += 1 << 40;
}

#[test]
fn a_dropped_event_is_noticed_by_the_counter_of_the_disk() {
    let (disk, table) = TestDisk::with_table();
    let mut pair = disk.create_pair("db");
    copy_frozen(&mut pair);
    let trace = disk.trace();
    let held = lock(&trace);
    write_row(&table, 5 * MIB);
    assert!(!held.buffer.take_events().unwrap().is_empty());
    drop(held);
    write_row(&table, 6 * MIB);
    assert_eq!(copy_frozen(&mut pair), 2 * PAGE_BYTES);
    assert!(disk.tracker.missed_write().is_none());
}

#[test]
fn after_an_overrun_the_whole_file_is_read() {
    let (disk, table) = TestDisk::with_table();
    let mut pair = disk.create_pair("db");
    copy_frozen(&mut pair);
    let trace = disk.trace();
    let held = lock(&trace);
    held.buffer.folder.set("buffer_size_kb", "4").unwrap();
    write_row(&table, 5 * MIB);
    let has_overrun = (0..100_000).any(|_| {
        write_row(&table, 6 * MIB);
        held.buffer.count_overruns().unwrap() > 0
    });
    assert!(has_overrun);
    drop(held);
    assert_eq!(copy_frozen(&mut pair), 2 * PAGE_BYTES);
}

#[test]
fn an_offset_that_is_wrong_by_one_sector_fails_the_probe() {
    let (disk, _table) = TestDisk::with_table();
    let mut found = find_disk(&disk.open()).unwrap();
    found.start += 1;
    assert_eq!(DiskTrace::start(found, &disk.open()).err(), Some(Untraced::ProbeFailed));
}

#[test]
fn a_missed_write_fails_a_backup_and_ends_the_trace_until_it_is_acknowledged() {
    let (disk, table) = TestDisk::with_table();
    copy_frozen(&mut disk.create_pair("standby"));
    let mut backup = disk.create_pair("backup");
    // An attempt that ended after its first pass does not spare the next one the comparison.
    backup.write_next(&mut backup.read_frozen(|| (), |_| ()).unwrap().into_iter()).unwrap();
    misplace_events(&disk);
    let error = backup.read_frozen(|| (), |_| write_row(&table, 5 * MIB)).unwrap_err();
    assert_eq!(error.downcast::<MissedWrite>().unwrap().place, "table");
    copy_frozen(&mut backup);

    let restarted = WriteTracker::new(disk.outside.path(), true);
    restarted.tidy_up();
    assert_eq!(restarted.check_folder(&disk.open()), Err(Untraced::MissedWrite));
    fs::remove_file(restarted.missed_write_path()).unwrap();
    restarted.tidy_up();
    assert_eq!(restarted.check_folder(&disk.open()), Ok(()));
}

#[test]
fn later_copies_find_a_missed_write_in_turn_even_if_the_file_is_never_written_again() {
    let (disk, table) = TestDisk::with_table();
    let mut pair = disk.create_pair("db");
    copy_frozen(&mut pair);
    misplace_events(&disk);
    write_row(&table, 5 * MIB);
    pair.tuning.calm_seconds = 0;
    await_calm();
    let failed =
        (0..8).position(|_| pair.read_frozen(|| (), |_| ()).and_then(|pieces| pair.write(pieces)).is_err());
    assert_eq!(failed, Some(5), "each copy compares one more block");
    assert!(disk.tracker.missed_write().is_some());
    assert_eq!(copy_frozen(&mut pair), PAGE_BYTES);
}

#[test]
fn the_source_of_a_move_is_kept_until_it_has_passed_the_comparison() {
    for is_faulty in [false, true] {
        let (disk, table) = TestDisk::with_table();
        let mut pair = disk.create_pair("db");
        pair.copy().unwrap();
        if is_faulty {
            misplace_events(&disk);
        }
        write_row(&table, 5 * MIB);
        pair.write(pair.read(false, || ()).unwrap()).unwrap();
        assert_eq!(read_files(&pair.source) != read_files(&pair.copy), is_faulty);

        let slot = "db/0".parse().unwrap();
        let restarted = WriteTracker::new(disk.outside.path(), true);
        let compare =
            |stops| restarted.compare_moves(Duration::ZERO, |_| Ok(vec![pair.source.clone()]), || stops);
        compare(true).unwrap_err();
        assert!(restarted.must_keep_source(&slot));
        compare(false).unwrap();
        assert_eq!([restarted.must_keep_source(&slot), restarted.missed_write().is_some()], [is_faulty; 2]);
    }
}

#[test]
fn a_killed_node_leaves_no_trace_running_and_its_successor_finds_what_was_written_meanwhile() {
    const CHILD: &str = "QUORATE_KILLED_NODE";
    if let Some(folder) = std::env::var_os(CHILD) {
        let (disk, _table) = TestDisk::with_table();
        let mut pair = disk.create_pair("db");
        pair.source = disk.state.path().parent().unwrap().join("kept");
        pair.copy = folder.into();
        copy_frozen(&mut pair);
        fs::write(pair.copy.with_extension("manifest"), &pair.manifest).unwrap();
        eprintln!("{}", lock(&disk.trace()).buffer.folder.path.file_name().unwrap().display());
        std::io::stdin().lines().next();
        return;
    }
    let (disk, table) = TestDisk::with_table();
    run_script(disk.state.path(), "mkdir kept && mv table kept");
    let mut pair = disk.create_pair("db");
    pair.source.push("kept");
    let mut node = Command::new(std::env::current_exe().unwrap());
    node.args(["a_killed_node_leaves", "--nocapture"]).env(CHILD, &pair.copy);
    node.env("QUORATE_DISK", disk.state.path()).env("TMPDIR", disk.outside.path());
    let mut node = node.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let name = BufReader::new(node.stderr.take().unwrap()).lines().next().unwrap().unwrap();
    let (held, buffers) = lock_buffers().unwrap();
    let is_recording =
        || fs::read_to_string(buffers.join(&name).join("tracing_on")).is_ok_and(|on| on == "1\n");
    assert!(is_recording(), "{name}");
    node.kill().unwrap();
    node.wait().unwrap();
    assert!(!is_recording());
    drop(held);

    write_row(&table, 5 * MIB);
    pair.manifest = fs::read(pair.copy.with_extension("manifest")).unwrap().into();
    assert_eq!(copy_frozen(&mut pair), MIB);
    let (_held, buffers) = lock_buffers().unwrap();
    assert!(!buffers.join(name).exists());
}
