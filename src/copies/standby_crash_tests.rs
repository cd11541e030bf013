//! Drawn updates of drawn trees end at drawn points, and so do the recoveries after them. The standby then has the old
//! tree or the new one in the judgement of rsync, whichever its record names.
//!
//! There is one tree for every four of `QUORATE_CASES`, and `QUORATE_SEED` is the seed of the first.

use std::fs;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use quorate_host::beneath::OpenFolder;
use quorate_host::file_owners::FileOwners;
use quorate_host::layout::DataLayout;
use quorate_host::system::Account;
use quorate_model::standby::StandbyRecord;
use quorate_transport::message::decode_message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::checked_file::read_checked;
use crate::crash_points::POINTS_LEFT;
use crate::drawn_tree_tests::DrawnTree;
use crate::protocol::StandbyAnswer;
use crate::standby_record::{SIDES, read_seal};
use crate::standby_store::StandbyStore;
use crate::standby_tests::build_record;
use crate::support_tests::{CopyPair, list_differences, require_tree_tools};

const UPDATES_PER_TREE: u64 = 8;

#[derive(Debug, Default)]
struct CrashCounts {
    before_commit: u32,
    after_commit: u32,
    in_recovery: u32,
}

/// Returns true if `work` ended at a crash point. It must not fail in any other way.
fn crash_after(points: u64, work: impl FnOnce() -> anyhow::Result<()>) -> bool {
    POINTS_LEFT.set(points);
    let outcome = work();
    assert!(POINTS_LEFT.replace(u64::MAX) == 0 || outcome.is_ok(), "{outcome:?}");
    outcome.is_err()
}

/// Small numbers are likelier, because the commit comes after a few points and the end after many.
fn draw_points(random: &mut StdRng) -> u64 {
    let limit = [8, 30, 120][random.random_range(0..3)];
    random.random_range(0..limit)
}

/// The record gets the number of the round as its size.
fn update_copy(
    store: &StandbyStore,
    pair: &mut CopyPair,
    tree: &mut DrawnTree,
    round: u64,
) -> anyhow::Result<()> {
    let mut update = store.begin_update()?;
    assert!(update.inspect()?.is_none());
    if tree.random.random_bool(0.15) {
        update.hash_folder()?;
    }
    pair.manifest = if tree.random.random_bool(0.1) { Bytes::new() } else { update.manifest() };
    tree.change(12);
    let mut has_stopped = false;
    let stop = |_: bool| {
        if !std::mem::replace(&mut has_stopped, true) {
            tree.change(8);
        }
    };
    let mut pieces = pair.read_frozen(|| (), stop)?.into_iter();
    let owners = FileOwners::load(&Account::current()?);
    update.receive(&owners, || Ok(pieces.next().map_or(StandbyAnswer::Complete, StandbyAnswer::Piece)))?;
    update.commit(build_record(round), || Ok(()))
}

fn copy_tree(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}

/// Leaves the tree that each round should give in `wanted`, and the one that it gave in `found`.
fn run_case(folder: &Path, seed: u64, counts: &mut CrashCounts) {
    let mut random = StdRng::seed_from_u64(!seed);
    let mut pair = CopyPair::new(folder, "state");
    let mut tree = DrawnTree::new(&pair.source, folder.join("outside"), seed, false);
    tree.add_entries(20);
    let restart = || StandbyStore::new(&DataLayout::new(folder), "db/0".parse().unwrap());
    let place = |side: &str, round: u64| folder.join(side).join(round.to_string());
    let mut committed = 0;
    for round in 0..=UPDATES_PER_TREE {
        let points = if round == 0 { u64::MAX } else { draw_points(&mut random) };
        let has_crashed = crash_after(points, || update_copy(&restart(), &mut pair, &mut tree, round));
        let store = restart();
        let reported = store.find_copy().unwrap();
        let holder = OpenFolder::open(&reported.to_found_folder().holder).unwrap();
        // This is how 0.12 looks for its copy.
        let (side, _): (usize, StandbyRecord) =
            decode_message(&read_checked(&holder, "record").unwrap()).unwrap();
        assert_eq!(holder.open_folder(SIDES[side]).is_err(), reported.is_pending);
        counts.after_commit += u32::from(reported.is_pending);
        for _ in 0..3 {
            let recover = || Ok(restart().read_copy().map(drop)?);
            counts.in_recovery += u32::from(crash_after(draw_points(&mut random), recover));
        }
        let copy = store.read_copy().unwrap().unwrap();
        assert_eq!(copy.record, reported.record);
        assert!(read_seal(&holder, 0).unwrap().is_some());
        copy.check_unchanged().unwrap();
        if copy.record.bytes == round {
            committed = round;
            copy_tree(&pair.source, &place("wanted", round));
        } else {
            assert!(has_crashed && copy.record.bytes == committed);
            counts.before_commit += 1;
            copy_tree(&place("wanted", committed), &place("wanted", round));
        }
        copy_tree(Path::new(&copy.to_found_folder().report.path), &place("found", round));
    }
}

#[test]
fn an_update_that_ends_at_any_point_leaves_the_old_tree_or_the_new_one() {
    require_tree_tools();
    let read = |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = read("QUORATE_SEED", 0);
    let cases = read("QUORATE_CASES", 48).div_ceil(4);
    let mut counts = CrashCounts::default();
    for seed in first..first + cases {
        println!("seed {seed}");
        let folder = tempfile::tempdir_in("/dev/shm").unwrap();
        let sides = ["wanted", "found"].map(|side| folder.path().join(side));
        sides.iter().try_for_each(fs::create_dir).unwrap();
        run_case(folder.path(), seed, &mut counts);
        for side in &sides {
            fs::File::open(side).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        assert_eq!(list_differences(&sides[0], &sides[1], &[]), Vec::<String>::new());
    }
    let least = counts.before_commit.min(counts.after_commit).min(counts.in_recovery);
    assert!(u64::from(least) >= cases / 2, "{counts:?}");
}
