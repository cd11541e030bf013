//! Tells from the steps of an update, before it is applied, which folders of a standby copy lose all their files.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::local_copy::LOST_AND_FOUND;
use rustix::fs::FileType;

use crate::steps::TreeStep;

/// What an update does to the paths of the old copy.
#[derive(Default)]
pub struct RemovedPaths {
    current: PathBuf,
    removed: BTreeSet<PathBuf>,
    /// Removed paths that have a file again, as when a program replaces its file by a rename.
    replaced: BTreeSet<PathBuf>,
    /// Files that are changed in place or get another name.
    reused: BTreeSet<PathBuf>,
}

fn list_within<'a>(paths: &'a BTreeSet<PathBuf>, top: &'a Path) -> impl Iterator<Item = &'a PathBuf> {
    paths
        .range::<Path, _>((Bound::Included(top), Bound::Unbounded))
        .take_while(move |path| path.starts_with(top))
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
            TreeStep::Create(leaf) => self.add_file(&leaf.name),
            TreeStep::HardLink { name, first } => {
                self.reused.insert(OsStr::from_bytes(first).into());
                self.add_file(name);
            }
            TreeStep::Change(leaf) => drop(self.reused.insert(self.locate(&leaf.name))),
            _ => {}
        }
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

    /// True if `top` has files in the old copy, and none of their paths has one afterwards. `top` is a folder at the top
    /// of the copy, or empty for all of it. The search ends at the first file that stays.
    pub fn is_emptied(&self, old: &OpenFolder, top: &Path) -> anyhow::Result<bool> {
        if list_within(&self.removed, top).next().is_none() {
            return Ok(false);
        }
        let mut has_file = false;
        let mut has_survivor = false;
        let search = old.open_below(top)?.visit_tree(|_, below, stat| {
            if file_type(stat) != FileType::Directory && !below.starts_with(LOST_AND_FOUND) {
                let path = top.join(below);
                has_file = true;
                has_survivor = !self.is_removed(&path) || self.replaced.contains(&path);
            }
            ensure!(!has_survivor, "the search is over");
            Ok(())
        });
        if has_survivor { Ok(false) } else { search.map(|()| has_file) }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::steps::{Metadata, encode_name};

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
