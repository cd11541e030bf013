//! Tells before an update is applied whether a folder of a standby copy loses all its files.
//!
//! A database that starts on a wiped volume creates many of the same names again. But no file keeps its time then,
//! whereas a database that merely runs leaves some files alone.

use std::path::Path;

use anyhow::ensure;
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::local_copy::LOST_AND_FOUND;
use rustix::fs::{FileType, Stat};

/// A program with fewer files may well write to all of them.
const FEWEST_RECREATED_FILES: usize = 16;
/// A file that was left alone for so many seconds is not one that its program writes all the time.
const RESTING_SECONDS: u64 = 24 * 3_600;
/// A folder is nearly emptied if it loses so many files for each one that stays.
const LOST_PER_SPARED_FILE: usize = 20;
const MOST_SPARED_FILES: usize = 16;
const MOST_SPARED_BYTES: u64 = 512 << 10;

/// What an update does to a file of the old copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileFate {
    /// The folder still has the file, perhaps under another name.
    Stays,
    /// Its path has a file with this time of modification, in seconds.
    Rewritten(i64),
    Gone,
}

/// What an update does to a folder at the top of the copy, or to the whole copy.
pub struct FolderChanges<F> {
    pub(crate) has_removals: bool,
    pub(crate) touched_files: usize,
    pub(crate) find_fate: F,
}

impl<F: Fn(&Path, &Stat) -> FileFate> FolderChanges<F> {
    /// Visits the files below `top` for as long as `visit` returns true. Returns true if it has visited them all.
    fn visit_files(
        &self,
        old: &OpenFolder,
        top: &Path,
        mut visit: impl FnMut(FileFate, &Stat) -> bool,
    ) -> anyhow::Result<bool> {
        let mut is_wanted = true;
        let search = old.open_below(top)?.visit_tree(|_, below, stat| {
            if file_type(stat) != FileType::Directory && !below.starts_with(LOST_AND_FOUND) {
                is_wanted = visit((self.find_fate)(&top.join(below), stat), stat);
            }
            ensure!(is_wanted, "the search is over");
            Ok(())
        });
        if is_wanted { search.map(|()| true) } else { Ok(false) }
    }

    /// True if `top` loses all but a few small files, as after `rm *`, which spares the hidden ones.
    pub fn is_nearly_emptied(&self, old: &OpenFolder, top: &Path) -> anyhow::Result<bool> {
        if !self.has_removals {
            return Ok(false);
        }
        let (mut lost, mut spared, mut bytes) = (0_usize, 0_usize, 0_u64);
        let is_little_spared = self.visit_files(old, top, |fate, stat| {
            if fate == FileFate::Gone {
                lost += 1;
            } else {
                spared += 1;
                bytes = bytes.saturating_add(stat.st_size.cast_unsigned());
            }
            spared <= MOST_SPARED_FILES && bytes <= MOST_SPARED_BYTES
        })?;
        Ok(is_little_spared && lost >= LOST_PER_SPARED_FILE * spared.max(1))
    }

    /// True if `top` has files in the old copy, and afterwards all of them are gone or were created again. The files of
    /// a snapshot are all new each time, so their times tell nothing.
    pub fn is_emptied(&self, old: &OpenFolder, top: &Path, is_snapshot: bool) -> anyhow::Result<bool> {
        if !self.has_removals && self.touched_files < FEWEST_RECREATED_FILES {
            return Ok(false);
        }
        let (mut gone, mut rewritten) = (0_usize, 0_usize);
        let mut has_rested = false;
        let has_no_survivor = self.visit_files(old, top, |fate, stat| match fate {
            FileFate::Gone => {
                gone += 1;
                true
            }
            FileFate::Rewritten(time) if !is_snapshot && time != stat.st_mtime => {
                rewritten += 1;
                has_rested |= time.abs_diff(stat.st_mtime) >= RESTING_SECONDS;
                true
            }
            FileFate::Rewritten(_) | FileFate::Stays => false,
        })?;
        let is_recreated = rewritten >= FEWEST_RECREATED_FILES && (gone > 0 || has_rested);
        Ok(has_no_survivor && (is_recreated || (gone > 0 && rewritten == 0)))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Of the files with numbers as their names, the first are removed and the next ones get this time.
    fn change_files(
        removed: u32,
        changed: u32,
        time: i64,
    ) -> FolderChanges<impl Fn(&Path, &Stat) -> FileFate> {
        let find_fate = move |path: &Path, _: &Stat| match path.to_str().unwrap().parse::<u32>() {
            Ok(number) if number < removed => FileFate::Gone,
            Ok(number) if number < removed + changed => FileFate::Rewritten(time),
            Ok(_) | Err(_) => FileFate::Stays,
        };
        FolderChanges { has_removals: removed > 0, touched_files: changed as usize, find_fate }
    }

    #[test]
    fn a_database_that_was_created_again_counts_as_emptied_and_a_busy_or_compared_one_does_not() {
        let root = tempfile::tempdir().unwrap();
        for number in 0..20 {
            let file = fs::File::create(root.path().join(number.to_string())).unwrap();
            file.set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        let old = OpenFolder::open(root.path()).unwrap();
        let is_emptied = |removed: u32, changed: u32, time: i64| {
            change_files(removed, changed, time).is_emptied(&old, Path::new(""), false).unwrap()
        };
        assert!(is_emptied(2, 18, 60));
        assert!(is_emptied(0, 20, 1_000_000));
        assert!(!is_emptied(0, 20, 60), "all files are written all the time");
        assert!(!is_emptied(2, 17, 1_000_000), "one file is left alone");
        assert!(!is_emptied(2, 18, 0), "the files are only compared");
        assert!(!change_files(2, 18, 60).is_emptied(&old, Path::new(""), true).unwrap());
    }

    #[test]
    fn a_folder_is_nearly_emptied_if_only_a_few_small_files_stay() {
        let root = tempfile::tempdir().unwrap();
        for number in 0..100 {
            fs::write(root.path().join(number.to_string()), "").unwrap();
        }
        let hidden = fs::File::create(root.path().join(".htaccess")).unwrap();
        let old = OpenFolder::open(root.path()).unwrap();
        let is_nearly_emptied =
            |removed: u32| change_files(removed, 0, 0).is_nearly_emptied(&old, Path::new("")).unwrap();
        assert_eq!([100, 90, 1].map(is_nearly_emptied), [true, false, false]);
        hidden.set_len(MOST_SPARED_BYTES + 1).unwrap();
        assert!(!is_nearly_emptied(100));
    }
}
