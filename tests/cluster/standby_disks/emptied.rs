//! A folder is emptied whose files do not fit on the standby twice.

use std::fs;

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::{HOME, MIB, STANDBY, StandbyBed, digest_files, write_random};

#[test]
fn wording_of_emptied_data_without_room_for_a_saved_copy_while_copying_continues() {
    let bed = StandbyBed::new(64, "10s");
    let files = bed.live_files(HOME);
    for number in 0..32 {
        write_random(&files.join(format!("table-{number}")), 0, MIB);
    }
    bed.copy_every("1s", "5m");
    bed.await_copy(STANDBY, "standby", &digest_files(&files).unwrap());

    let other = bed.disks[0].path().join("other");
    fs::create_dir(&other).unwrap();
    write_random(&other.join("new"), 0, 100);
    renameat_with(CWD, &other, CWD, &files, RenameFlags::EXCHANGE).unwrap();
    bed.await_copy(STANDBY, "standby", &digest_files(&files).unwrap());
    bed.cluster.await_text("events", "could not save a copy of the emptied data (no room");
    let listed = bed.cluster.json(STANDBY, &["state", "db/0"]).unwrap();
    let copies = listed["items"][0]["copies"].as_array().unwrap();
    assert!(!copies.iter().any(|copy| copy["generation"].as_str().unwrap().starts_with("0.")), "{listed}");
}
