//! Tells from the steps of an update, before it is applied, which folders of a standby copy lose all their files.
//!
//! A database that starts on a wiped volume creates many of the same names again. But no file keeps its time then,
//! whereas a database that merely runs leaves some files alone.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::local_copy::LOST_AND_FOUND;
use rustix::fs::FileType;

use crate::steps::{LeafEntry, TreeStep};

/// A program with fewer files may well write to all of them.
const FEWEST_RECREATED_FILES: usize = 16;
/// A file that was left alone for so many seconds is not one that its program writes all the time.
const RESTING_SECONDS: u64 = 24 * 3_600;
/// A folder is nearly emptied if it loses so many files for each one that stays.
const LOST_PER_SPARED_FILE: usize = 20;
const MOST_SPARED_FILES: usize = 16;
/// Spared files are copied, never linked, and this much fits into the reserve that an update leaves on any disk.
const MOST_SPARED_BYTES: u64 = 512 << 10;

/// What an update does to the paths of the old copy.
#[derive(Default)]
pub struct RemovedPaths {
    current: PathBuf,
    removed: BTreeSet<PathBuf>,
    /// Removed paths that have a file again, as when a program replaces its file by a rename.
    replaced: BTreeSet<PathBuf>,
    /// Files that are changed in place or get another name.
    reused: BTreeSet<PathBuf>,
    /// The new time of each file that is sent, in seconds, by a hash of its path. An update may name every file.
    times: BTreeMap<u64, i64>,
}

fn list_within<'a>(paths: &'a BTreeSet<PathBuf>, top: &'a Path) -> impl Iterator<Item = &'a PathBuf> {
    paths
        .range::<Path, _>((Bound::Included(top), Bound::Unbounded))
        .take_while(move |path| path.starts_with(top))
}

fn hash_path(path: &Path) -> u64 {
    let mut hasher = DefaultHasher::new();
    path.hash(&mut hasher);
    hasher.finish()
}

impl RemovedPaths {
    pub fn add_step(&mut self, step: &TreeStep) {
        match step {
            TreeStep::Enter { name, .. } => self.current.push(OsStr::from_bytes(name)),
            TreeStep::Leave => drop(self.current.pop()),
            TreeStep::Remove(name) => {
                let path = self.locate(name);
                for gone in Vec::from_iter(list_within(&self.replaced, &path).cloned()) {
                    self.replaced.remove(&gone);
                }
                self.removed.insert(path);
            }
            TreeStep::Create(leaf) => {
                self.add_file(&leaf.name);
                self.note_time(leaf);
            }
            TreeStep::HardLink { name, first } => {
                self.reused.insert(OsStr::from_bytes(first).into());
                self.add_file(name);
            }
            TreeStep::Change(leaf) => {
                self.reused.insert(self.locate(&leaf.name));
                self.note_time(leaf);
            }
            _ => {}
        }
    }

    fn note_time(&mut self, leaf: &LeafEntry) {
        let key = hash_path(&self.locate(&leaf.name));
        self.times.extend(leaf.metadata.modified.map(|(seconds, _)| (key, seconds)));
    }

    /// For the copy of a snapshot, whose files are all new each time.
    pub fn forget_times(&mut self) {
        self.times.clear();
    }

    fn locate(&self, name: &[u8]) -> PathBuf {
        self.current.join(OsStr::from_bytes(name))
    }

    fn add_file(&mut self, name: &[u8]) {
        let path = self.locate(name);
        if self.is_removed(&path) {
            self.replaced.insert(path);
        }
    }

    fn is_removed(&self, path: &Path) -> bool {
        path.ancestors().any(|above| self.removed.contains(above))
    }

    /// True if the update only unlinks this file, so that another link to it keeps its contents.
    pub fn is_dropped(&self, path: &Path) -> bool {
        self.is_removed(path) && !self.reused.contains(path)
    }

    /// True if `top` loses all but a few small files, as after `rm *`, which spares the hidden ones. The search ends
    /// as soon as more than that stays.
    pub fn is_nearly_emptied(&self, old: &OpenFolder, top: &Path) -> anyhow::Result<bool> {
        if list_within(&self.removed, top).next().is_none() {
            return Ok(false);
        }
        let (mut lost, mut spared, mut bytes) = (0_usize, 0_usize, 0_u64);
        let mut is_too_much = false;
        let search = old.open_below(top)?.visit_tree(|_, below, stat| {
            if file_type(stat) != FileType::Directory {
                let path = top.join(below);
                if stat.st_nlink == 1 && self.is_dropped(&path) && !self.replaced.contains(&path) {
                    lost += 1;
                } else {
                    spared += 1;
                    bytes = bytes.saturating_add(stat.st_size.cast_unsigned());
                }
            }
            is_too_much = spared > MOST_SPARED_FILES || bytes > MOST_SPARED_BYTES;
            ensure!(!is_too_much, "the search is over");
            Ok(())
        });
        if is_too_much {
            return Ok(false);
        }
        search?;
        Ok(lost >= LOST_PER_SPARED_FILE * spared.max(1))
    }

    /// True if `top` has files in the old copy, and afterwards all of them are gone or were created again. `top` is a
    /// folder at the top of the copy, or empty for all of it. The search ends at the first file that stays.
    pub fn is_emptied(&self, old: &OpenFolder, top: &Path) -> anyhow::Result<bool> {
        if list_within(&self.removed, top).next().is_none() && self.times.len() < FEWEST_RECREATED_FILES {
            return Ok(false);
        }
        let (mut gone, mut rewritten) = (0_usize, 0_usize);
        let mut has_rested = false;
        let mut has_survivor = false;
        let search = old.open_below(top)?.visit_tree(|_, below, stat| {
            if file_type(stat) != FileType::Directory && !below.starts_with(LOST_AND_FOUND) {
                let path = top.join(below);
                if self.is_removed(&path) && !self.replaced.contains(&path) {
                    gone += 1;
                } else {
                    let rest =
                        self.times.get(&hash_path(&path)).map_or(0, |time| time.abs_diff(stat.st_mtime));
                    rewritten += 1;
                    has_rested |= rest >= RESTING_SECONDS;
                    has_survivor = rest == 0;
                }
            }
            ensure!(!has_survivor, "the search is over");
            Ok(())
        });
        if has_survivor {
            return Ok(false);
        }
        search?;
        let is_recreated = rewritten >= FEWEST_RECREATED_FILES && (gone > 0 || has_rested);
        Ok(is_recreated || (gone > 0 && rewritten == 0))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::steps::{LeafKind, Metadata, encode_name};

    #[test]
    fn a_database_that_was_created_again_counts_as_emptied_and_a_busy_or_compared_one_does_not() {
        let root = tempfile::tempdir().unwrap();
        for number in 0..20 {
            let file = fs::File::create(root.path().join(number.to_string())).unwrap();
            file.set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        let old = OpenFolder::open(root.path()).unwrap();
        let is_emptied = |removed: u32, changed: u32, seconds: i64| {
            let mut paths = RemovedPaths::default();
            for number in 0..removed + changed {
                let name = encode_name(number.to_string());
                let metadata = Metadata { modified: Some((seconds, 0)), ..Metadata::of_mode(0o600) };
                let leaf = LeafEntry { name: name.clone(), kind: LeafKind::File, metadata };
                let step = if number < removed { TreeStep::Remove(name) } else { TreeStep::Change(leaf) };
                paths.add_step(&step);
            }
            paths.is_emptied(&old, Path::new("")).unwrap()
        };
        assert!(is_emptied(2, 18, 60));
        assert!(is_emptied(0, 20, 1_000_000));
        assert!(!is_emptied(0, 20, 60), "all files are written all the time");
        assert!(!is_emptied(2, 17, 1_000_000), "one file is left alone");
        assert!(!is_emptied(2, 18, 0), "the files are only compared");
    }

    #[test]
    fn a_folder_is_nearly_emptied_if_only_a_few_small_files_stay() {
        let root = tempfile::tempdir().unwrap();
        for number in 0..100 {
            fs::write(root.path().join(number.to_string()), "").unwrap();
        }
        let hidden = fs::File::create(root.path().join(".htaccess")).unwrap();
        let old = OpenFolder::open(root.path()).unwrap();
        let is_nearly_emptied = |removed: u32| {
            let mut paths = RemovedPaths::default();
            for number in 0..removed {
                paths.add_step(&TreeStep::Remove(encode_name(number.to_string())));
            }
            paths.is_nearly_emptied(&old, Path::new("")).unwrap()
        };
        assert_eq!([100, 90, 1].map(is_nearly_emptied), [true, false, false]);
        hidden.set_len(MOST_SPARED_BYTES + 1).unwrap();
        assert!(!is_nearly_emptied(100));
    }

    #[test]
    fn a_volume_is_emptied_only_if_none_of_its_paths_has_a_file_after_the_last_pass() {
        let root = tempfile::tempdir().unwrap();
        for file in ["inbox/scan", "rows/base/table", "rows/log"].map(|path| root.path().join(path)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        let old = OpenFolder::open(root.path()).unwrap();
        let enter =
            |name: &str| TreeStep::Enter { name: encode_name(name), metadata: Metadata::of_mode(0o700) };
        let remove = |name: &str| TreeStep::Remove(encode_name(name));
        let link =
            |name: &str| TreeStep::HardLink { name: encode_name(name), first: encode_name("rows/log") };
        let mut paths = RemovedPaths::default();
        let mut add_pass = |volume: &str, step: TreeStep| {
            for step in [enter(""), enter(volume), step, TreeStep::Leave, TreeStep::Leave] {
                paths.add_step(&step);
            }
            ["inbox", "rows", ""].map(|top| paths.is_emptied(&old, Path::new(top)).unwrap())
        };
        assert_eq!(add_pass("rows", remove("base")), [false; 3]);
        assert_eq!(add_pass("inbox", remove("scan")), [true, false, false]);
        assert_eq!(add_pass("inbox", link("other")), [true, false, false]);
        assert_eq!(add_pass("inbox", link("scan")), [false; 3]);
        assert_eq!(add_pass("rows", remove("log")), [false, true, false]);
        assert_eq!(add_pass("inbox", remove("scan")), [true; 3]);
        assert!(paths.is_dropped(Path::new("rows/base/table")) && !paths.is_dropped(Path::new("rows/log")));
    }
}
