//! Consecutive standby copies whose source keeps its index and its watches: they look only at what changed, equal their
//! source, and leave a manifest that says what the index says.

use std::cell::RefCell;
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_host::beneath::OpenFolder;
use quorate_host::system::boot_id;
use quorate_model::ids::Token;
use quorate_transport::message::{decode_message, encode_message};
use rand::RngExt;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use crate::digest::StateDigest;
use crate::drawn_tree_tests::DrawnTree;
use crate::kept_index::{KeptIndex, KeptIndexes};
use crate::manifest::{ManifestId, decode_manifest, encode_manifest, join_manifest};
use crate::protocol::{CopyFormat, StatePiece};
use crate::stamps::has_reliable_times;
use crate::support_tests::{CopyPair, MappedByte, await_calm, list_differences, require_tree_tools};

struct KeptPair {
    pair: CopyPair,
    kept: Option<KeptIndex>,
    indexes: KeptIndexes,
    id: ManifestId,
    patches: Vec<Bytes>,
}

impl KeptPair {
    fn new(folder: &Path, name: &str) -> Self {
        let mut pair = CopyPair::new(folder, name);
        pair.tuning.watch_from_entries = 0;
        pair.tuning.keep_watch_from_entries = 0;
        pair.tuning.catch_up_after = Duration::MAX;
        Self {
            pair,
            kept: None,
            indexes: KeptIndexes::default(),
            id: ManifestId([0; 32]),
            patches: Vec::new(),
        }
    }

    /// A copied tree with `busy/file`, `calm/file` and enough other files to make a patch worthwhile.
    fn with_files() -> (tempfile::TempDir, Self) {
        let dir = tempfile::tempdir().unwrap();
        let mut made = Self::new(dir.path(), "db");
        for folder in ["busy", "calm"] {
            fs::create_dir(made.pair.source.join(folder)).unwrap();
            fs::write(made.pair.source.join(folder).join("file"), "old").unwrap();
        }
        for number in 0..100 {
            fs::write(made.pair.source.join(format!("calm/{number}")), "").unwrap();
        }
        made.copy();
        (dir, made)
    }

    fn is_watchable(&self) -> bool {
        has_reliable_times(OpenFolder::open(&self.pair.source).unwrap(), &self.pair.tuning).unwrap()
    }

    fn read_copied(&self, path: &str) -> String {
        fs::read_to_string(self.pair.copy.join(path)).unwrap()
    }

    /// Returns whether the copy has opened the folder `calm`.
    fn copy(&mut self) -> bool {
        await_calm();
        let spy = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
        inotify::add_watch(&spy, self.pair.source.join("calm"), WatchFlags::OPEN).unwrap();
        self.copy_with(|| (), || ()).unwrap();
        rustix::io::read(spy, &mut [0_u8; 4_096]).is_ok()
    }

    /// Returns the bytes that were sent.
    fn copy_with(&mut self, between: impl FnMut(), before_freeze: impl FnOnce()) -> anyhow::Result<usize> {
        let mut before_freeze = Some(before_freeze);
        self.copy_around(between, |_| {
            if let Some(change) = before_freeze.take() {
                change();
            }
        })
    }

    /// Calls `at_freeze` at each freeze and each thaw.
    fn copy_around(&mut self, between: impl FnMut(), at_freeze: impl FnMut(bool)) -> anyhow::Result<usize> {
        let pieces = self.pair.read_kept(&mut self.kept, &self.indexes, between, at_freeze)?;
        for pass in pieces.split_inclusive(|piece| matches!(piece, StatePiece::End { .. })) {
            self.write_pass(pass);
        }
        let kept = self.kept.as_ref().unwrap();
        assert_eq!(kept.chain.id, self.id);
        let stored =
            decode_manifest(&self.pair.manifest, boot_id().ok().as_ref(), CopyFormat::Steps).unwrap();
        assert_eq!(
            encode_manifest(&stored, None, CopyFormat::Steps),
            encode_manifest(&kept.index, None, CopyFormat::Steps)
        );
        Ok(encode_message(&pieces).len())
    }

    /// Keeps the manifest as a standby does, and gives the other pieces to the writer.
    fn write_pass(&mut self, pass: &[StatePiece]) {
        let mut patch = Vec::new();
        let mut others = Vec::new();
        let mut digest = StateDigest::default();
        for piece in &pass[..pass.len() - 1] {
            if let StatePiece::ManifestPatch(part) = piece {
                patch.extend_from_slice(part);
            } else {
                digest.add_piece(piece);
                others.push(piece.clone());
            }
        }
        others.push(StatePiece::End { digest: digest.to_hex() });
        let before = self.pair.manifest.clone();
        self.pair.write(others).unwrap();
        if patch.is_empty() {
            self.id = ManifestId::of_whole(&self.pair.manifest);
        } else {
            self.id = self.id.after(&patch);
            self.patches.push(patch.clone().into());
            self.pair.manifest = join_manifest(before, &[patch.into()]);
        }
    }
}

#[test]
fn a_copy_looks_at_and_sends_only_what_has_changed() {
    let (_dir, mut tree) = KeptPair::with_files();
    let busy = tree.pair.source.join("busy");
    let fingerprint = tree.kept.as_ref().unwrap().fingerprint();
    let sent = tree.copy_with(|| (), || ()).unwrap();
    assert!(sent < 1_000 || !tree.is_watchable(), "{sent}");
    assert_eq!(tree.kept.as_ref().unwrap().fingerprint(), fingerprint);
    for text in ["one", "two"] {
        fs::write(busy.join("draft"), text).unwrap();
        fs::rename(busy.join("draft"), busy.join("file")).unwrap();
        assert_eq!(tree.copy(), !tree.is_watchable());
        assert_eq!(tree.read_copied("busy/file"), text);
        assert_ne!(tree.kept.as_ref().unwrap().fingerprint(), fingerprint);
    }
}

#[test]
fn a_patch_is_never_skipped_or_applied_twice() {
    let (_dir, tree) = KeptPair::with_files();
    assert_eq!(tree.patches.len(), 1);
    assert!(decode_message::<()>(&tree.pair.manifest).is_err(), "an earlier release cannot read it");
    assert!(
        decode_manifest(&join_manifest(tree.pair.manifest, &tree.patches), None, CopyFormat::Steps).is_none()
    );
}

#[test]
fn writes_arrive_from_a_file_that_is_mapped_by_a_removed_name() {
    let (dir, mut tree) = KeptPair::with_files();
    let gone = dir.path().join("gone");
    fs::hard_link(tree.pair.source.join("busy/file"), &gone).unwrap();
    let mapping = MappedByte::new(&File::options().read(true).write(true).open(&gone).unwrap());
    fs::remove_file(gone).unwrap();
    for text in ["ald", "bld"] {
        mapping.write(text.as_bytes()[0]);
        assert_eq!(tree.copy(), !tree.is_watchable());
        assert_eq!(tree.read_copied("busy/file"), text);
    }
    tree.copy_with(|| (), move || mapping.write(b'c')).unwrap();
    assert_eq!(tree.read_copied("busy/file"), "cld");
}

#[test]
fn a_write_through_a_passing_hard_link_arrives_with_the_next_copy() {
    for (folder, is_late) in [("busy", false), ("busy", true), ("new", false), ("new", true)] {
        let (_dir, mut tree) = KeptPair::with_files();
        let source = tree.pair.source.clone();
        let write = || {
            fs::create_dir_all(source.join(folder)).unwrap();
            write_through_link(&source.join("calm/file"), &source.join(folder).join("passing"));
        };
        if is_late {
            tree.copy_with(|| (), write).unwrap();
        } else {
            write();
            tree.copy();
        }
        assert_eq!(tree.read_copied("calm/file"), "new", "{folder} {is_late}");
    }
}

#[test]
fn the_periodic_comparison_finds_a_write_through_a_new_name_outside_of_the_tree() {
    let (dir, mut tree) = KeptPair::with_files();
    fs::hard_link(tree.pair.source.join("calm/file"), dir.path().join("outside")).unwrap();
    fs::write(dir.path().join("outside"), "new").unwrap();
    tree.pair.tuning.walk_all_within = Duration::ZERO;
    tree.copy();
    assert_eq!(tree.read_copied("calm/file"), "new");

    // From then on every copy finds such a write, also after the index was lost.
    tree.pair.tuning.walk_all_within = Duration::MAX;
    tree.kept = None;
    tree.copy();
    write_through_link(&tree.pair.source.join("calm/0"), &dir.path().join("another"));
    tree.copy();
    assert_eq!(tree.read_copied("calm/0"), "new");
}

fn write_through_link(file: &Path, link: &Path) {
    fs::hard_link(file, link).unwrap();
    fs::write(link, "new").unwrap();
    fs::remove_file(link).unwrap();
}

#[test]
fn an_unreported_write_after_the_thaw_does_not_hide_an_earlier_one() {
    let (_dir, mut tree) = KeptPair::with_files();
    let source = tree.pair.source.clone();
    let write = |_: bool| write_through_link(&source.join("calm/file"), &source.join("passing"));
    tree.copy_around(|| (), write).unwrap();
    assert_eq!(tree.read_copied("calm/file"), "new");
}

#[test]
fn a_journal_and_a_new_folder_cost_only_the_check_after_the_thaw() {
    let (_dir, mut tree) = KeptPair::with_files();
    let busy = tree.pair.source.join("busy");
    fs::write(busy.join("journal"), "").unwrap();
    fs::remove_file(busy.join("journal")).unwrap();
    fs::create_dir(busy.join("uploads")).unwrap();
    let before = tree.kept.as_ref().unwrap().walk_number;
    assert!(tree.copy());
    assert!(tree.pair.copy.join("busy/uploads").is_dir());
    let leaves = &tree.kept.as_ref().unwrap().index.leaves;
    assert_eq!(leaves.iter().all(|leaf| leaf.walk <= before), tree.is_watchable());
    assert_eq!(tree.copy(), !tree.is_watchable());
}

#[test]
fn a_renamed_folder_stays_watched() {
    let (_dir, mut tree) = KeptPair::with_files();
    fs::rename(tree.pair.source.join("busy"), tree.pair.source.join("renamed")).unwrap();
    tree.copy();
    fs::write(tree.pair.source.join("renamed/file"), "new").unwrap();
    assert_eq!(tree.copy(), !tree.is_watchable());
    assert_eq!(tree.read_copied("renamed/file"), "new");
    assert!(!tree.pair.copy.join("busy").exists());
}

#[test]
fn a_change_whose_event_is_lost_in_a_full_queue_arrives() {
    let (_dir, mut tree) = KeptPair::with_files();
    let source = tree.pair.source.clone();
    let limit: u32 =
        fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap().trim().parse().unwrap();
    let held = tree.kept.as_ref().unwrap().watch.as_ref().map(|watch| watch.watcher.hold_queue());
    // The kernel merges an event with an equal one just before it.
    for number in 0..=limit {
        File::options().write(true).open(source.join(format!("calm/{}", number % 2))).unwrap();
    }
    fs::write(source.join("busy/file"), "new").unwrap();
    drop(held);
    tree.copy();
    assert_eq!(tree.read_copied("busy/file"), "new");
    assert_eq!(tree.copy(), !tree.is_watchable());
}

#[test]
fn the_index_of_a_copy_that_never_arrived_is_not_built_on() {
    let (_dir, mut tree) = KeptPair::with_files();
    let indexes = KeptIndexes::default();
    indexes.keep(Token::default(), tree.kept.take().unwrap());
    tree.kept = indexes.take(Token::default(), tree.id);
    assert!(tree.kept.is_some());
    fs::write(tree.pair.source.join("busy/file"), "new").unwrap();
    tree.pair.read_kept(&mut tree.kept, &indexes, || (), |_| ()).unwrap();
    indexes.keep(Token::default(), tree.kept.take().unwrap());
    assert!(indexes.take(Token::default(), tree.id).is_none());
    assert!(tree.copy());
    assert_eq!(tree.read_copied("busy/file"), "new");
}

#[test]
fn a_failed_copy_loses_no_change() {
    let (dir, mut tree) = KeptPair::with_files();
    let source = tree.pair.source.clone();
    let away = dir.path().join("away");
    fs::write(source.join("busy/file"), "new").unwrap();
    assert!(tree.copy_with(|| (), || fs::rename(&source, &away).unwrap()).is_err());
    fs::rename(away, source).unwrap();
    assert!(tree.copy());
    assert_eq!(tree.read_copied("busy/file"), "new");
}

#[test]
fn consecutive_copies_of_drawn_trees_equal_their_source() {
    require_tree_tools();
    let read_number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = read_number("QUORATE_SEED", 0);
    let mut patches = 0;
    for seed in first..first + read_number("QUORATE_CASES", 6) {
        let is_on_disk = seed.is_multiple_of(6);
        let dir = if is_on_disk { tempfile::tempdir() } else { tempfile::tempdir_in("/dev/shm") }.unwrap();
        let mut tree = KeptPair::new(dir.path(), "db");
        tree.pair.tuning.trusts_tmpfs = !is_on_disk;
        tree.pair.tuning.steps_per_piece = 3;
        let mut drawn = DrawnTree::new(&tree.pair.source, dir.path().join("outside"), seed, is_on_disk);
        drawn.passing = tree.pair.source.join("passing");
        drawn.add_entries(40);
        let drawn = RefCell::new(drawn);
        let change = |chance: f64| {
            while drawn.borrow_mut().random.random_bool(chance) {
                drawn.borrow_mut().change(1);
            }
        };
        for round in 0..12 {
            // Otherwise the first passing link would end the use of events for this case.
            tree.indexes = KeptIndexes::default();
            change(0.75);
            await_calm();
            match tree.copy_with(|| change(0.03), || change(0.5)) {
                Ok(_) => {
                    let differences = list_differences(&tree.pair.source, &tree.pair.copy, &[]);
                    assert!(differences.is_empty(), "case {seed}, copy {round}: {differences:?}");
                }
                Err(error) => {
                    assert!(format!("{error:#}").ends_with("was moved meanwhile"), "case {seed}: {error:#}");
                }
            }
        }
        patches += tree.patches.len();
    }
    assert!(patches > 0);
}
