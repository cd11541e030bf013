//! Tells whether a standby folder is still as the last pass left it.
//!
//! A pass sends only what has changed at the source. A file that an administrator, a cleaning job or `fsck` has removed
//! from the copy would therefore never be sent again, and an instance would one day start without it.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use quorate_host::beneath::{OpenFolder, file_type, unless_gone};
use rustix::fs::{FileType, Stat};
use sha2::{Digest as _, Sha256};

/// A digest of the names and kinds of all entries, and of each file's size and time of modification.
pub(crate) type Seal = [u8; 32];

/// Leaves out inodes and fractions of seconds, so that a folder keeps its seal when it is copied to another disk.
pub(crate) fn compute_seal(folder: &OpenFolder) -> anyhow::Result<Seal> {
    let mut seal = Seal::default();
    folder.visit_tree(|_, path, stat| {
        toggle_entry(&mut seal, path, stat);
        Ok(())
    })?;
    Ok(seal)
}

/// Takes what lies at and below these paths out of a seal that has it, or adds it to one that does not.
pub(crate) fn toggle_branches<'a>(
    mut seal: Seal,
    root: &OpenFolder,
    branches: impl Iterator<Item = &'a Path>,
) -> anyhow::Result<Seal> {
    for branch in branches {
        let parent = root.open_below(branch.parent().unwrap_or(branch))?;
        let name = branch.file_name().unwrap_or_default();
        let Some(stat) = unless_gone(parent.stat_entry(name))? else { continue };
        toggle_entry(&mut seal, branch, &stat);
        if file_type(&stat) == FileType::Directory {
            parent.open_folder(name)?.visit_tree(|_, path, stat| {
                toggle_entry(&mut seal, &branch.join(path), stat);
                Ok(())
            })?;
        }
    }
    Ok(seal)
}

fn toggle_entry(seal: &mut Seal, path: &Path, stat: &Stat) {
    let kind = file_type(stat);
    let mut entry = Sha256::new_with_prefix(kind.as_raw_mode().to_le_bytes());
    if kind == FileType::RegularFile {
        entry.update(stat.st_size.to_le_bytes());
        entry.update(stat.st_mtime.to_le_bytes());
    }
    entry.update(path.as_os_str().as_bytes());
    // The order of the entries differs from one disk to another, so it must not matter.
    for (sum, byte) in seal.iter_mut().zip(entry.finalize()) {
        *sum ^= byte;
    }
}
