//! Data that fit on a disk only once. A tenth of them lies in one large file, which changes.

use std::fs;
use std::path::Path;
use std::time::Instant;

use super::{HOME, STANDBY, StandbyBed, digest_files, write_random};
use crate::cluster::data::await_visits;

const PHOTOS: u64 = 100;

/// Overwrites, adds and removes something else for each `number`. Returns the new digest.
fn change_files(files: &Path, number: u64) -> String {
    write_random(&files.join("table"), number << 16, 20_000);
    write_random(&files.join(format!("photo-{number}")), 0, 100);
    write_random(&files.join(format!("note-{number}")), 0, 100);
    fs::remove_file(files.join(format!("letter-{number}"))).unwrap();
    digest_files(files).unwrap()
}

fn report_step(bed: &StandbyBed, began: Instant, what: &str) {
    let used = bed.disks.each_ref().map(|disk| {
        let space = rustix::fs::statvfs(disk.path()).unwrap();
        (space.f_blocks - space.f_bfree) * 100 / space.f_blocks
    });
    println!("{:.1?}: {what}; the disks are {} % and {} % full", began.elapsed(), used[0], used[1]);
}

#[test]
fn data_at_70_percent_get_a_standby_move_away_and_back_fail_over_and_are_protected_again() {
    let mut bed = StandbyBed::new(64, "10s");
    let space = rustix::fs::statvfs(bed.disks[0].path()).unwrap();
    let bytes = space.f_blocks * space.f_frsize * 7 / 10;
    let table_bytes = bytes / 10;
    let files = bed.live_files(HOME);
    write_random(&files.join("table"), 0, table_bytes);
    write_random(&files.join("archive"), 0, (bytes - table_bytes) / 2);
    for number in 0..PHOTOS {
        write_random(&files.join(format!("photo-{number}")), 0, (bytes - table_bytes) / 2 / PHOTOS);
    }
    for number in 0..10 {
        write_random(&files.join(format!("letter-{number}")), 0, 100);
    }
    let began = Instant::now();
    let mut copied = digest_files(&files).unwrap();
    bed.copy_every("1s", "5m");
    bed.await_copy(STANDBY, "standby", &copied);
    report_step(&bed, began, "n3 is the standby");

    let mut visits = vec!["n2"];
    for (number, from, to, name) in [(0, HOME, STANDBY, "n3"), (2, STANDBY, HOME, "n2")] {
        let moved = change_files(&bed.live_files(from), number);
        bed.cluster.expect_text(&format!("migrate db/0 --to {name} --wait"), "");
        visits.push(name);
        await_visits(&bed.cluster, to, &visits);
        assert_eq!(digest_files(&bed.live_files(to)).unwrap(), moved);
        report_step(&bed, began, &format!("moved to {name}"));
        copied = change_files(&bed.live_files(to), number + 1);
        bed.await_copy(from, "standby", &copied);
        report_step(&bed, began, "the source of the move is the standby");
    }

    bed.cluster.await_armed(HOME);
    bed.cluster.kill(HOME);
    // These writes exist only on the dead host.
    let left = change_files(&files, 4);
    visits.push("n3");
    await_visits(&bed.cluster, STANDBY, &visits);
    assert_eq!(digest_files(&bed.live_files(STANDBY)).unwrap(), copied);
    report_step(&bed, began, "failed over to n3");

    bed.cluster.start(HOME, &[]);
    // Neither the first copy nor an update may reach the data that were left there.
    for number in [5, 6] {
        bed.await_copy(HOME, "standby", &change_files(&bed.live_files(STANDBY), number));
        bed.await_copy(HOME, "left_behind", &left);
    }
    report_step(&bed, began, "n2 is the standby again, and the data that it was left with are intact");
}
