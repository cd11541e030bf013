//! Moves within a state folder cost no contents, in a migration and in each kind of standby update.
//!
//! `QUORATE_CASES` sets the number of drawn trees, and `QUORATE_SEED` the seed of the first.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_host::file_owners::FileOwners;
use quorate_host::layout::DataLayout;
use quorate_host::system::Account;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::kept_index::{KeptIndex, KeptIndexes};
use crate::progress::CopyProgress;
use crate::protocol::{StandbyAnswer, StatePiece};
use crate::standby_store::StandbyStore;
use crate::standby_tests::build_record;
use crate::support_tests::{CopyPair, await_calm, list_differences, require_tree_tools};

const NAMES: [&str; 5] = ["a", "b", "m", "z", ".quorate-moved-1"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CopyMethod {
    Migration,
    Standby,
    /// The source keeps its index and its watches between the copies.
    WatchedStandby,
}

const METHODS: [CopyMethod; 3] = [CopyMethod::Migration, CopyMethod::Standby, CopyMethod::WatchedStandby];

struct MovedTree {
    _folder: tempfile::TempDir,
    method: CopyMethod,
    pair: CopyPair,
    store: StandbyStore,
    kept: Option<KeptIndex>,
    /// Which of `inbox`, `rows` and the whole folder the last standby update has emptied.
    emptied: Vec<&'static str>,
}

impl MovedTree {
    fn new(method: CopyMethod, parent: &Path) -> Self {
        let folder = tempfile::tempdir_in(parent).unwrap();
        let mut pair = CopyPair::new(folder.path(), "state");
        pair.tuning.trusts_tmpfs = true;
        if method == CopyMethod::WatchedStandby {
            pair.tuning.watch_from_entries = 0;
            pair.tuning.keep_watch_from_entries = 0;
        }
        let store = StandbyStore::new(&DataLayout::new(folder.path()), "db/0".parse().unwrap());
        Self { _folder: folder, method, pair, store, kept: None, emptied: Vec::new() }
    }

    /// Each file has its path as its contents.
    fn add_files(&self, paths: &[&str]) {
        for path in paths {
            let file = self.pair.source.join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, path).unwrap();
        }
    }

    fn rename(&self, from: &str, to: &str) {
        let to = self.pair.source.join(to);
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::rename(self.pair.source.join(from), to).unwrap();
    }

    fn locate_copy(&self) -> PathBuf {
        let stored = self.store.find_copy().map(|copy| PathBuf::from(copy.to_found_folder().report.path));
        stored.unwrap_or_else(|| self.pair.copy.clone())
    }

    fn update_standby(&mut self) -> anyhow::Result<Vec<StatePiece>> {
        let mut update = self.store.begin_update()?;
        assert!(update.inspect()?.is_none());
        self.pair.manifest = update.manifest();
        let pieces = if self.method == CopyMethod::WatchedStandby {
            self.pair.read_kept(&mut self.kept, &KeptIndexes::default(), || (), |_| ())?
        } else {
            self.pair.read_frozen(|| (), |_| ())?
        };
        let mut answers = pieces.iter().cloned().map(StandbyAnswer::Piece);
        let owners = FileOwners::load(&Account::current()?);
        update.receive(&owners, || Ok(answers.next().unwrap_or(StandbyAnswer::Complete)))?;
        let old = update.open_copy()?;
        self.emptied = vec!["inbox", "rows", ""];
        self.emptied.retain(|name| {
            let top = Path::new(name);
            let changes =
                old.as_ref().filter(|old| old.open_below(top).is_ok()).zip(update.describe_changes(top));
            changes.is_some_and(|(old, changes)| changes.is_emptied(old, top, false).unwrap())
        });
        update.commit(build_record(0), || Ok(()))?;
        Ok(pieces)
    }

    /// Makes the copy equal to the source, and returns how many bytes of files that took.
    fn copy(&mut self) -> u64 {
        await_calm();
        let pieces = if self.method == CopyMethod::Migration {
            let pieces = self.pair.read(true, || ()).unwrap();
            self.pair.write(pieces.clone()).unwrap();
            pieces
        } else {
            self.update_standby().unwrap()
        };
        let mut progress = CopyProgress::default();
        for piece in &pieces {
            progress.add_piece(piece);
        }
        progress.sent
    }

    fn list_differences(&self) -> Vec<String> {
        list_differences(&self.pair.source, &self.locate_copy(), &[])
    }
}

fn list_entries(folder: &Path) -> Vec<PathBuf> {
    let mut entries = Vec::from_iter(fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()));
    entries.sort();
    let inner =
        Vec::from_iter(entries.iter().filter(|path| path.is_dir()).flat_map(|path| list_entries(path)));
    entries.extend(inner);
    entries
}

/// Makes one drawn change, which may be impossible, and returns how many new bytes it has written.
fn change_tree(root: &Path, random: &mut StdRng, only_adds: bool) -> u64 {
    let entries = list_entries(root);
    let mut folders = vec![root];
    folders.extend(entries.iter().map(PathBuf::as_path).filter(|path| path.is_dir()));
    let place =
        folders[random.random_range(0..folders.len())].join(NAMES[random.random_range(0..NAMES.len())]);
    let one = entries.get(random.random_range(0..entries.len().max(1))).unwrap_or(&place);
    let other = entries.get(random.random_range(0..entries.len().max(1))).unwrap_or(&place);
    let contents = format!("{:020}", random.random::<u64>());
    let create = |path: &Path| {
        let written = fs::File::create_new(path).and_then(|mut file| file.write_all(contents.as_bytes()));
        written.map_or(0, |()| contents.len() as u64)
    };
    let _impossible_in_this_tree = match random.random_range(0..if only_adds { 3 } else { 12 }) {
        0 => fs::create_dir(&place),
        1 | 2 => return create(&place),
        3..7 => fs::rename(one, &place),
        7 | 8 => renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE).map_err(Into::into),
        // A log is rotated, or a folder takes the place of what it then contains.
        9 => return fs::rename(one, &place).map_or(0, |()| create(one)),
        10 => fs::rename(one, &place)
            .and_then(|()| fs::create_dir(one))
            .and_then(|()| fs::rename(&place, one.join("m"))),
        _ => fs::rename(one, &place).and_then(|()| match one.parent() {
            Some(parent) if parent != root => fs::remove_dir_all(parent),
            Some(_) | None => Ok(()),
        }),
    };
    0
}

#[test]
fn drawn_moves_cost_only_the_bytes_of_new_files() {
    require_tree_tools();
    let read = |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = read("QUORATE_SEED", 0);
    for seed in first..first + read("QUORATE_CASES", 24) {
        let mut random = StdRng::seed_from_u64(seed);
        // Only a disk gives the numbers of removed files to new ones.
        let parent = if seed % 8 == 0 { std::env::temp_dir() } else { PathBuf::from("/dev/shm") };
        let mut tree = MovedTree::new(METHODS[seed as usize % METHODS.len()], &parent);
        for round in 0..6 {
            let count = if round == 0 { 50 } else { random.random_range(1..8) };
            let written: u64 =
                (0..count).map(|_| change_tree(&tree.pair.source, &mut random, round == 0)).sum();
            let sent = tree.copy();
            assert!(
                sent <= written,
                "seed {seed}, round {round}: {sent} bytes were sent for {written} new ones"
            );
        }
        assert_eq!(tree.list_differences(), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn a_file_that_is_moved_and_written_keeps_its_inode_and_its_other_blocks_in_the_copy() {
    require_tree_tools();
    for method in METHODS {
        let mut tree = MovedTree::new(method, Path::new("/dev/shm"));
        tree.add_files(&["a/log", "z/log"]);
        fs::write(tree.pair.source.join("a/log"), vec![1; 1 << 20]).unwrap();
        tree.copy();
        let inode = tree.locate_copy().join("a/log").metadata().unwrap().ino();
        for (from, to) in [("a/log", "z/log"), ("z/log", "a/log"), ("a/log", "a/log.1")] {
            tree.rename(from, to);
            tree.add_files(&[from]);
            fs::File::options()
                .append(true)
                .open(tree.pair.source.join(to))
                .unwrap()
                .write_all(b"line")
                .unwrap();
            assert!(tree.copy() < 100, "{method:?} to {to}");
            assert_eq!(tree.locate_copy().join(to).metadata().unwrap().ino(), inode);
            assert!(tree.emptied.is_empty());
        }
        assert_eq!(tree.list_differences(), Vec::<String>::new());
    }
}

#[test]
fn a_volume_counts_as_emptied_only_if_its_files_have_left_it() {
    let mut tree = MovedTree::new(CopyMethod::Standby, Path::new("/dev/shm"));
    tree.add_files(&["inbox/scan", "rows/base/table", "rows/log"]);
    tree.copy();
    fs::remove_file(tree.pair.source.join("rows/log")).unwrap();
    tree.rename("rows/base", "rows/trash/base");
    tree.rename("inbox/scan", "inbox/read");
    assert_eq!((tree.copy(), tree.emptied.len()), (0, 0));
    tree.rename("inbox/read", "rows/scan");
    tree.copy();
    assert_eq!(tree.emptied, ["inbox"]);
    fs::remove_dir_all(tree.pair.source.join("rows")).unwrap();
    tree.add_files(&["rows/other"]);
    tree.copy();
    assert_eq!(tree.emptied, ["rows", ""]);
}
