//! Kills a standby at drawn moments of its updates. `QUORATE_KILLS` sets how often.
//!
//! The source's node is stopped from each kill until the copy has been checked and the files have been changed. So no new
//! copy can hide a damaged one, and each copy has to equal one known version of the files.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_rig::wait::{SOON, await_within};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;

use super::{HOME, MIB, STANDBY, StandbyBed, StandbyLog, digest_files, write_random};
use crate::cluster::data::await_visits;
use crate::cluster::foreign::size_from;

const FOLDERS: u64 = 32;
const PART_BYTES: u64 = 64 << 10;
/// Each version writes three parts for each folder.
const CHANGED_BYTES: u64 = 3 * FOLDERS * PART_BYTES;

fn create_files(files: &Path) {
    write_random(&files.join("table"), 0, FOLDERS * MIB / 2);
    for number in 0..FOLDERS {
        let folder = files.join(number.to_string());
        fs::create_dir_all(folder.join("inner-0")).unwrap();
        for name in ["left", "right", "log", "linked", "inner-0/kept"] {
            write_random(&folder.join(name), 0, 1_000);
        }
    }
}

/// Makes changes of which many give another result if they are applied twice.
fn write_version(files: &Path, version: usize) {
    for number in 0..FOLDERS {
        write_random(&files.join("table"), number * MIB / 2, PART_BYTES);
        let folder = files.join(number.to_string());
        let rename = |from: &str, to: &str| fs::rename(folder.join(from), folder.join(to)).unwrap();
        rename("left", "passing");
        rename("right", "left");
        rename("passing", "right");
        rename("log", "earlier-log");
        write_random(&folder.join("log"), 0, PART_BYTES);
        let inner = format!("inner-{version}");
        rename(&format!("inner-{}", version - 1), &inner);
        symlink(&inner, folder.join("passing")).unwrap();
        rename("passing", "current");
        if version % 2 == 1 {
            fs::hard_link(folder.join("linked"), folder.join("second-name")).unwrap();
        } else {
            fs::remove_file(folder.join("second-name")).unwrap();
        }
        write_random(&folder.join("linked"), 0, PART_BYTES);
    }
}

/// Lets the source continue. The moment is drawn in written bytes, so it does not depend on the machine's speed.
fn await_drawn_moment(bed: &StandbyBed, random: &mut StdRng) {
    let mut log = StandbyLog::open_at_end(bed);
    let count_written = || bed.read_counter(STANDBY, "io", "wchar:");
    // To keep the old copy until the new one has arrived, a standby writes each change twice.
    let goal = count_written() + random.random_range(0..CHANGED_BYTES * 21 / 10);
    bed.cluster.signal(HOME, Signal::CONT);
    let began = Instant::now();
    while count_written() < goal && !log.take_copy() {
        assert!(began.elapsed() < SOON, "no update came: {}", log.unseen);
        sleep(Duration::from_millis(1));
    }
    // This reaches the syncs and renames between the writes.
    sleep(Duration::from_micros(random.random_range(0..10_000)));
}

fn kill_standby(bed: &mut StandbyBed) {
    bed.cluster.kill(STANDBY);
    bed.cluster.signal(HOME, Signal::STOP);
}

#[test]
#[ignore = "tests/long.sh killed-standby"]
fn a_standby_that_is_killed_during_updates_always_has_a_whole_copy() {
    let kills = size_from("QUORATE_KILLS", 40);
    let mut random = StdRng::seed_from_u64(size_from("QUORATE_SEED", 1) as u64);
    let mut bed = StandbyBed::new(256, "25s");
    let files = bed.live_files(HOME);
    create_files(&files);
    let mut versions = vec![digest_files(&files).unwrap()];
    bed.copy_every("100ms", "5m");
    bed.await_copy(STANDBY, "standby", &versions[0]);
    bed.cluster.await_armed(HOME);
    let mut copy = bed.find_files(STANDBY, "standby").unwrap();
    kill_standby(&mut bed);
    bed.cluster.start(STANDBY, &[]);
    bed.cluster.ready(STANDBY);

    let mut held: usize = 0;
    let mut new = 0;
    let mut half_applied = 0;
    for version in 1..=kills {
        write_version(&files, version);
        versions.push(digest_files(&files).unwrap());
        await_drawn_moment(&bed, &mut random);
        kill_standby(&mut bed);
        half_applied += usize::from(!digest_files(&copy).is_ok_and(|found| versions.contains(&found)));
        bed.cluster.start(STANDBY, &[]);
        bed.cluster.ready(STANDBY);
        let advance = await_within(SOON, &format!("the copy is whole after kill {version}"), || {
            copy = bed.find_files(STANDBY, "standby")?;
            let found = digest_files(&copy)?;
            let position = versions[held..].iter().position(|digest| *digest == found);
            position.ok_or_else(|| format!("{} is no version from {held} on", copy.display()))
        });
        held += advance;
        new += usize::from(held == version);
    }
    let old = kills - new;
    println!("{kills} kills left the old copy {old} times and the new one {new} times");
    println!("{half_applied} kills came while the folder was half changed");
    assert!(kills < 30 || (old > 0 && new > 0), "the kills missed one half of the update");

    bed.cluster.kill(HOME);
    await_visits(&bed.cluster, STANDBY, &["n2", "n3"]);
    assert!(versions[held..].contains(&digest_files(&bed.live_files(STANDBY)).unwrap()));
    println!("the service failed over to the copy that the last kill left");
}
