//! Drawn trees are changed, renamed and made to fail between any two pieces of a pass. Each finished copy equals its
//! source in the judgement of rsync, and each other one fails.
//!
//! `QUORATE_CASES` sets the number of cases, and `QUORATE_SEED` the seed of the first. A case is one tree, which is copied
//! several times, each time on top of the last copy. The kernel's clock and its choice of inodes decide which files a pass
//! skips, so a case that has failed may take several runs to fail again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_host::beneath::OpenFolder;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::fs::{XattrFlags, setxattr};

use crate::drawn_tree_tests::DrawnTree;
use crate::owners::IdMeaning;
use crate::protocol::StatePiece;
use crate::scrub::scrub_folder;
use crate::steps::TreeStep;
use crate::support_tests::{CopyPair, WithoutRootRights, await_calm, list_differences, require_tree_tools};

/// One run of rsync judges this many cases.
const BATCH_CASES: u64 = 25;
const COPIES_PER_CASE: u32 = 4;
/// So many batches lie in memory for each one on the disk. Only a disk shows writes through `mmap` in a file's times.
const BATCHES_PER_DISK_BATCH: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    None,
    LinkBreaks,
    PieceIsLost,
    PieceIsDamaged,
    DeviceAppears,
    /// From some piece on, the kernel refuses whatever the modes and owners of the tree do not allow.
    ReaderLosesRights,
    WriterLosesRights,
}

const FAULTS: [Fault; 6] = [
    Fault::LinkBreaks,
    Fault::PieceIsLost,
    Fault::PieceIsDamaged,
    Fault::DeviceAppears,
    Fault::ReaderLosesRights,
    Fault::WriterLosesRights,
];

struct Case {
    seed: u64,
    tree: DrawnTree,
    pair: CopyPair,
    /// Whether the last copy was a standby copy, and not a migration.
    is_standby: bool,
}

impl Case {
    fn new(folder: &Path, seed: u64, is_on_disk: bool) -> Self {
        let mut pair = CopyPair::new(folder, &seed.to_string());
        pair.tuning.trusts_tmpfs = !is_on_disk && !seed.is_multiple_of(4);
        let outside = folder.join(format!("outside{seed}"));
        let mut tree = DrawnTree::new(&pair.source, outside, seed, !pair.tuning.trusts_tmpfs);
        let count = tree.random.random_range(1..30);
        tree.add_entries(count);
        tree.change(count);
        if tree.random.random_bool(0.5) {
            pair.ids = IdMeaning::Numbers;
        }
        Self { seed, tree, pair, is_standby: false }
    }

    /// Makes one copy, as a migration or as a standby copy, and says which fault it had.
    fn copy(&mut self, round: u32) -> (Fault, anyhow::Result<()>) {
        // Each copy has its own draws, so that they do not depend on how many pieces the earlier ones had.
        self.tree.random = StdRng::seed_from_u64(!self.seed ^ u64::from(round) << 48);
        let count = self.tree.random.random_range(0..4);
        self.tree.change(count);
        let random = &mut self.tree.random;
        let fault =
            if random.random_bool(0.7) { Fault::None } else { FAULTS[random.random_range(0..FAULTS.len())] };
        let tuning = &mut self.pair.tuning;
        tuning.steps_per_piece = [1, 1, 3, 1_000][random.random_range(0..4)];
        tuning.watch_from_entries = if random.random_bool(0.8) { 0 } else { u64::MAX };
        tuning.catch_up_after = if random.random_bool(0.5) { Duration::ZERO } else { Duration::MAX };
        let outcome = self.read(fault).and_then(|pieces| self.write(pieces, fault));
        (fault, outcome)
    }

    fn read(&mut self, fault: Fault) -> anyhow::Result<Vec<StatePiece>> {
        self.is_standby = self.tree.random.random_bool(0.6);
        let change_chance = [0.0, 0.05, 0.3][self.tree.random.random_range(0..3)];
        let mut pieces_to_fault = self.tree.random.random_range(0..40_u32);
        let mut lost_rights = None;
        let mut device = None;
        let tree = RefCell::new(&mut self.tree);
        let mut advance_fault = |is_last_chance: bool| {
            pieces_to_fault = if is_last_chance { 0 } else { pieces_to_fault.saturating_sub(1) };
            match fault {
                _ if pieces_to_fault > 0 => {}
                Fault::ReaderLosesRights if lost_rights.is_none() => {
                    lost_rights = Some(WithoutRootRights::begin());
                }
                Fault::DeviceAppears if is_last_chance && device.is_none() => {
                    device = Some(tree.borrow_mut().plant_device());
                }
                _ => {}
            }
        };
        let advance_fault = RefCell::new(&mut advance_fault);
        let between = || {
            if tree.borrow_mut().random.random_bool(change_chance) {
                tree.borrow_mut().change(2);
            }
            advance_fault.borrow_mut()(false);
        };
        let mut has_stopped = false;
        let mut stop_service = || {
            if !std::mem::replace(&mut has_stopped, true) {
                let count = tree.borrow_mut().random.random_range(0..6);
                tree.borrow_mut().change(count);
                advance_fault.borrow_mut()(true);
            }
        };
        let pieces = if self.is_standby {
            self.pair.read_frozen(between, |_| stop_service())
        } else {
            read_migration(&mut self.pair, between, stop_service)
        };
        drop(lost_rights);
        if let Some(device) = device {
            fs::remove_file(device).unwrap();
        }
        pieces
    }

    fn write(&mut self, mut pieces: Vec<StatePiece>, fault: Fault) -> anyhow::Result<()> {
        let at = self.tree.random.random_range(0..pieces.len());
        match fault {
            Fault::LinkBreaks => pieces.truncate(at),
            // The digest covers every piece but the announcement of the size, which changes nothing in the copy.
            Fault::PieceIsLost | Fault::PieceIsDamaged => {
                let at = if matches!(pieces[at], StatePiece::Total { .. }) { at + 1 } else { at };
                if fault == Fault::PieceIsLost {
                    pieces.remove(at);
                } else {
                    damage_piece(&mut pieces[at]);
                }
            }
            Fault::None | Fault::DeviceAppears | Fault::ReaderLosesRights | Fault::WriterLosesRights => {}
        }
        let mut lost_rights = None;
        let mut pieces = pieces.into_iter().enumerate().map(|(number, piece)| {
            if number == at && fault == Fault::WriterLosesRights {
                lost_rights = Some(WithoutRootRights::begin());
            }
            piece
        });
        self.pair.write_next(&mut pieces)?;
        self.pair.write_next(&mut pieces)
    }
}

/// Reads both passes of a migration.
fn read_migration(
    pair: &mut CopyPair,
    between: impl FnMut(),
    stop: impl FnOnce(),
) -> anyhow::Result<Vec<StatePiece>> {
    let mut pieces = pair.read(true, between)?;
    stop();
    let parts = pieces
        .iter()
        .filter_map(|piece| if let StatePiece::Manifest(part) = piece { Some(&part[..]) } else { None });
    let earlier = std::mem::replace(&mut pair.manifest, parts.collect::<Vec<_>>().concat().into());
    let second = pair.read(false, || ());
    pair.manifest = earlier;
    pieces.extend(second?);
    Ok(pieces)
}

fn damage_piece(piece: &mut StatePiece) {
    match piece {
        StatePiece::Steps(steps) => match steps.last_mut() {
            Some(TreeStep::Bytes(bytes)) => *bytes = bytes.iter().map(|byte| byte ^ 1).collect(),
            Some(TreeStep::Create(leaf) | TreeStep::Change(leaf)) => leaf.metadata.mode ^= 0o004,
            Some(TreeStep::Enter { metadata, .. }) => metadata.mode ^= 0o004,
            Some(_) | None => steps.push(TreeStep::Unchanged(1)),
        },
        other => *other = StatePiece::Manifest("damage".into()),
    }
}

/// Checks that a copy has failed if it had to, and only if it was allowed to.
fn check_outcome(seed: u64, fault: Fault, outcome: &anyhow::Result<()>) {
    let Err(error) = outcome else {
        let may_finish = matches!(fault, Fault::None | Fault::ReaderLosesRights | Fault::WriterLosesRights);
        return assert!(may_finish, "case {seed} finished in spite of {fault:?}");
    };
    let text = format!("{error:#}");
    let names_path =
        ["cannot copy ", "cannot read ", "cannot write "].iter().any(|start| text.starts_with(start));
    // A walk that is deep inside a folder which is moved cannot find its way back.
    let was_moved = names_path && text.ends_with("the folder was moved meanwhile");
    let is_expected = match fault {
        Fault::None => was_moved,
        Fault::DeviceAppears => was_moved || text.starts_with("cannot copy device: it is a device"),
        // The state folder itself may be closed, which its callers report.
        Fault::ReaderLosesRights | Fault::WriterLosesRights => {
            names_path || ["Permission denied", "not permitted"].iter().any(|why| text.contains(why))
        }
        Fault::LinkBreaks | Fault::PieceIsLost | Fault::PieceIsDamaged => true,
    };
    assert!(is_expected, "case {seed} with {fault:?}: {text}");
}

/// Counts the copies by their fault and by whether they finished.
type Tally = BTreeMap<(Fault, bool), u64>;

fn run_batch(seeds: std::ops::Range<u64>, is_on_disk: bool, tally: &mut Tally) {
    let dir = if is_on_disk { tempfile::tempdir() } else { tempfile::tempdir_in("/dev/shm") }.unwrap();
    let mut cases: Vec<Case> = seeds.map(|seed| Case::new(dir.path(), seed, is_on_disk)).collect();
    // No copy may inherit this default list, which gives everything to account 60002.
    let mut list = 2_u32.to_le_bytes().to_vec();
    for (tag, id) in [(1_u16, u32::MAX), (2, 60_002), (4, u32::MAX), (0x10, u32::MAX), (0x20, u32::MAX)] {
        list.extend([&tag.to_le_bytes()[..], &[7, 0], &id.to_le_bytes()].concat());
    }
    setxattr(dir.path().join("copy"), "system.posix_acl_default", &list, XattrFlags::empty()).unwrap();
    for round in 0..COPIES_PER_CASE {
        await_calm();
        let mut left_out = vec!["/*.part".to_owned()];
        for case in &mut cases {
            let (fault, outcome) = case.copy(round);
            check_outcome(case.seed, fault, &outcome);
            *tally.entry((fault, outcome.is_ok())).or_default() += 1;
            if outcome.is_err() {
                left_out.push(format!("/{}", case.seed));
            } else if case.is_standby {
                let copy = OpenFolder::open(&case.pair.copy).unwrap();
                scrub_folder(&copy, &case.pair.manifest, 0, usize::MAX).expect("a sound copy shows no rot");
            }
        }
        let mut differences =
            list_differences(&dir.path().join("source"), &dir.path().join("copy"), &left_out);
        // The two folders that hold the cases are not copies of one another.
        differences.retain(|line| line.split_once(' ').is_none_or(|(_, path)| path.trim_start() != "./"));
        assert!(differences.is_empty(), "copy {round}, on disk: {is_on_disk}\n{}", differences.join("\n"));
    }
}

#[test]
fn each_finished_copy_of_a_drawn_tree_equals_its_source_and_each_other_one_fails() {
    require_tree_tools();
    let read_number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = read_number("QUORATE_SEED", 0);
    let count = read_number("QUORATE_CASES", 40);
    let mut tally = Tally::new();
    let mut seed = first;
    while seed < first + count {
        // A seed lies in the same kind of batch in every run, so that its case can be repeated alone.
        let batch = seed / BATCH_CASES;
        let end = (first + count).min((batch + 1) * BATCH_CASES);
        run_batch(seed..end, batch.is_multiple_of(BATCHES_PER_DISK_BATCH), &mut tally);
        seed = end;
    }
    println!("{count} cases from seed {first}; copies by fault and by whether they finished: {tally:?}");
    let finished = tally.get(&(Fault::None, true)).copied().unwrap_or(0);
    assert!(count < 40 || finished > 2 * count, "{tally:?}");
    assert!(count < 40 || FAULTS.iter().all(|fault| tally.contains_key(&(*fault, false))), "{tally:?}");
}
