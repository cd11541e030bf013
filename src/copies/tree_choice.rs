//! Says which entries of a folder a backup copies, and for which files it writes only a placeholder: a sparse file with
//! the right size and metadata, whose contents the repository has already.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use quorate_host::beneath::{OpenFolder, file_type, unless_gone};
use quorate_host::lock::lock;
use rustix::fs::{FileType, Stat};

use crate::stamps::{FileStamp, InodeId};

/// By default, everything is copied.
#[derive(Clone, Default)]
pub struct TreeChoice {
    /// The path that the folder, or its `only` entry, has in a snapshot.
    pub place: PathBuf,
    /// The one entry that is wanted, which is no folder.
    pub only: Option<OsString>,
    /// Relative paths. An excluded folder is copied empty, so that the service can fill it again.
    pub excluded: Vec<PathBuf>,
    pub quiet: Option<Arc<Mutex<QuietFiles>>>,
}

/// A folder that a service is using.
pub struct LiveTree<'a> {
    /// Is called for each pass, since the service may replace the folder itself.
    pub open: Box<dyn Fn() -> anyhow::Result<OpenFolder> + 'a>,
    pub choice: TreeChoice,
}

/// The files that one copy may leave unread, by their paths in the snapshot.
pub struct QuietFiles {
    pub(crate) proofs: HashMap<PathBuf, FileStamp>,
    /// The allocated bytes of each that has not been read.
    pub(crate) unread: HashMap<InodeId, u64>,
    /// How much of them may be copied after all.
    pub(crate) spare_bytes: u64,
    /// Those that the finished copy has as placeholders.
    pub placeholders: HashSet<PathBuf>,
}

/// Ends a copy before it reads more than was planned, as after a large folder was renamed.
#[derive(Debug)]
pub struct QuietFilesChanged;

impl std::fmt::Display for QuietFilesChanged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("more data were changed or renamed during the backup than the disk has room for")
    }
}

impl std::error::Error for QuietFilesChanged {}

impl TreeChoice {
    pub(crate) fn find_place(&self, path: &Path) -> PathBuf {
        if self.only.is_some() { self.place.clone() } else { self.place.join(path) }
    }

    pub(crate) fn is_excluded(&self, path: &Path) -> bool {
        self.excluded.iter().any(|excluded| excluded == path)
    }

    pub(crate) fn excludes_leaf(&self, folder: &Path, name: &OsStr) -> bool {
        !self.excluded.is_empty() && self.is_excluded(&folder.join(name))
    }

    /// True if the repository has the contents of the file with this stamp under this name.
    pub(crate) fn is_stored(&self, folder: &Path, name: &OsStr, stamp: &FileStamp) -> bool {
        let Some(quiet) = &self.quiet else { return false };
        lock(quiet).proofs.get(&self.find_place(&folder.join(name))) == Some(stamp)
    }

    /// Call this before a file is read.
    pub(crate) fn admit_reading(&self, stamp: &FileStamp) -> Result<(), QuietFilesChanged> {
        let Some(quiet) = &self.quiet else { return Ok(()) };
        let mut quiet = lock(quiet);
        let bytes = quiet.unread.remove(&stamp.inode).unwrap_or(0).min(stamp.size);
        quiet.spare_bytes = quiet.spare_bytes.checked_sub(bytes).ok_or(QuietFilesChanged)?;
        Ok(())
    }

    /// Like [`OpenFolder::visit_tree`], for the chosen entries. An excluded folder is not even listed.
    pub(crate) fn visit_tree(
        &self,
        root: &OpenFolder,
        mut visit: impl FnMut(&OpenFolder, &Path, &Stat) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if let Some(name) = &self.only {
            return unless_gone(root.stat_entry(name))?
                .map_or(Ok(()), |stat| visit(root, Path::new(name), &stat));
        }
        root.visit_branches(|folder, path, stat| {
            let is_wanted = !self.is_excluded(path);
            if is_wanted || file_type(stat) == FileType::Directory {
                visit(folder, path, stat)?;
            }
            Ok(is_wanted)
        })
    }
}
