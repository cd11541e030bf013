//! Changes the RAID 1 below traced files. `tests/traced_guest.sh` makes the array, and has `tests/guest_mirror.sh` as
//! the command `mirror`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::RwLock;
use std::thread;
use std::time::Duration;

use quorate_host::lock::lock;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::fs::stat;

use super::drawn::read_setting;
use super::writes::{DrawnWriter, STEADY};
use super::{EXT4, MIB, TestDisk, copy_frozen, read_files};
use crate::fidelity_tests::run_script;
use crate::stamps::FileStamp;
use crate::tracking::Untraced;
use crate::tracking::disk::find_disk;
use crate::tracking::extents::write_back;
use crate::tracking::pages::PAGE_BYTES;
use crate::tracking::trace::DiskTrace;

fn change_mirror(steps: &str) {
    assert!(std::env::var_os("QUORATE_MEMBERS").is_some(), "only tests/traced_guest.sh may run this test");
    run_script(Path::new("/"), &format!("mirror {steps}"));
}

/// How often the file was read in full.
fn count_gaps(disk: &TestDisk, name: &str) -> u64 {
    let stamp = FileStamp::of_stat(&stat(disk.state.path().join(name)).unwrap());
    disk.tracker.find_ledger(&stamp).map_or(0, |ledger| lock(&ledger).gaps)
}

fn write_row(table: &File, number: u64) {
    table.write_all_at(b"row", MIB + number * PAGE_BYTES).unwrap();
    write_back(table).unwrap();
}

/// `failed` is the member that is out of the array.
fn draw_fault(random: &mut StdRng, failed: &mut Option<u8>) -> String {
    let member: u8 = random.random_range(0..2);
    match failed.take() {
        // From then on, all reads come from the member that was away.
        Some(away) if random.random_bool(0.5) => format!("return:{away} fail:{}", failed.insert(1 - away)),
        Some(away) => format!("return:{away}"),
        None if random.random_bool(0.5) => format!("fail:{}", failed.insert(member)),
        None => format!("fail:{member} return:{member}"),
    }
}

fn copy_through_faults(disk: &TestDisk, seed: u64, stillness: &RwLock<()>) {
    let count = read_setting("QUORATE_CASES", 25);
    let mut random = StdRng::seed_from_u64(seed);
    let mut pair = disk.create_pair("db");
    pair.tuning.large_from_bytes = 0;
    let mut failed = None;
    let mut equal = 0;
    let mut relied = 0;
    let mut number = 0;
    while equal < count {
        number += 1;
        let mut fault = (number % 6 == 4).then(|| draw_fault(&mut random, &mut failed));
        let has_fault = fault.is_some();
        if let Some(steps) = fault.take_if(|_| random.random_bool(0.5)) {
            println!("before copy {number}: {steps}");
            change_mirror(&steps);
        }
        disk.tracker.tidy_up();
        let gaps = count_gaps(disk, STEADY);
        let mut expected = Vec::new();
        let mut frozen = None;
        let at_freeze = |begins| {
            if let Some(steps) = fault.take() {
                println!("during copy {number}: {steps}");
                change_mirror(&steps);
            }
            if begins {
                frozen = Some(stillness.read().unwrap());
            } else {
                expected = read_files(&pair.source);
                drop(frozen.take());
            }
        };
        let pieces = pair.read_frozen(|| (), at_freeze);
        if has_fault
            && pieces.is_err()
            && disk.tracker.check_folder(&disk.open()) == Err(Untraced::LostEvents)
        {
            println!("copy {number} was refused, because the fault kept a new file from being compared");
            disk.tracker.end_traces();
            continue;
        }
        pair.write(pieces.unwrap()).unwrap();
        assert!(read_files(&pair.copy) == expected, "copy {number} differs from its source");
        equal += 1;
        let has_relied = gaps > 0 && count_gaps(disk, STEADY) == gaps;
        assert!(!(has_fault && has_relied), "copy {number} trusted the trace across a fault");
        relied += u64::from(has_relied);
    }
    if let Some(away) = failed {
        change_mirror(&format!("return:{away}"));
    }
    println!("{equal} equal copies, of which {relied} relied on the trace at every look");
    assert!(2 * relied > equal);
}

#[test]
#[ignore = "needs the guest of tests/long.sh traced-raid"]
fn drawn_copies_equal_their_source_while_members_fail_and_return() {
    let disk = TestDisk::new(EXT4, "rw");
    assert_eq!(disk.tracker.check_folder(&disk.open()), Ok(()));
    let seed = read_setting("QUORATE_SEED", 1);
    let mut writer = DrawnWriter::new(disk.state.path(), seed);
    let stillness = RwLock::new(());
    thread::scope(|scope| {
        let copies = scope.spawn(|| copy_through_faults(&disk, seed, &stillness));
        while !copies.is_finished() {
            let running = stillness.write().unwrap();
            writer.change_something();
            drop(running);
            thread::sleep(Duration::from_millis(40));
        }
    });
}

#[test]
#[ignore = "needs the guest of tests/long.sh traced-raid"]
fn each_change_of_the_members_ends_the_trust_but_a_check_does_not() {
    let (disk, table) = TestDisk::with_table();
    let mut pair = disk.create_pair("db");
    copy_frozen(&mut pair);
    let cases = [
        ("hold start:check", true, Ok(())),
        ("stop", true, Ok(())),
        ("fail:0 return:0", false, Ok(())),
        ("fail:1", false, Ok(())),
        ("hold add:1", false, Err(Untraced::Resynchronising)),
        ("finish", false, Ok(())),
        ("hold start:repair", false, Err(Untraced::Resynchronising)),
        ("stop", false, Ok(())),
    ];
    for (row, (steps, keeps_trust, afterwards)) in (0..).zip(cases) {
        let trace = disk.tracker.find_trace(&disk.open(), true).ok();
        // The lock keeps the trace from seeing any step but the last.
        let held = trace.as_ref().map(|trace| lock(trace));
        change_mirror(steps);
        write_row(&table, row);
        drop(held);
        assert_eq!(copy_frozen(&mut pair), PAGE_BYTES, "{steps}");
        assert_eq!(trace.is_some_and(|trace| !lock(&trace).is_outdated), keeps_trust, "{steps}");
        disk.tracker.tidy_up();
        assert_eq!(disk.tracker.check_folder(&disk.open()), afterwards, "{steps}");
    }
    change_mirror("write-behind");
    assert!(matches!(find_disk(&disk.open()), Err(Untraced::UnusualDisk(_))));
    change_mirror("write-through");
}

#[test]
#[ignore = "needs the guest of tests/long.sh traced-raid"]
fn each_member_has_to_pass_the_probe_and_to_account_for_its_writes() {
    let (disk, table) = TestDisk::with_table();
    let mut pair = disk.create_pair("db");
    for member in 0..2 {
        let mut found = find_disk(&disk.open()).unwrap();
        let other = found.drives[1 - member].number;
        found.drives[member].start += 1 << 40;
        assert_eq!(DiskTrace::start(found, &disk.open()).err(), Some(Untraced::ProbeFailed));

        copy_frozen(&mut pair);
        let gaps = count_gaps(&disk, "table");
        let filter = lock(&disk.trace()).buffer.folder.path.join("events/block/block_rq_complete/filter");
        fs::write(filter, format!("dev == {other} && nr_sector > 0 && !(rwbs ~ \"*R*\")")).unwrap();
        write_row(&table, member as u64);
        assert_eq!(copy_frozen(&mut pair), PAGE_BYTES);
        assert!(count_gaps(&disk, "table") > gaps);
        disk.tracker.end_traces();
    }
}
