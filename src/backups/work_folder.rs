//! The node's folder for copies on their way to or from a repository. It lies among the staged copies, so that it is on
//! the disk of the state folders, and closed to every other account.

use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_host::beneath::{OpenFolder, file_type, unless_gone};
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::layout::{DataLayout, slot_dir_name};
use quorate_host::state_disk::check_state_disk;
use quorate_model::ids::{SlotId, Token};
use rustix::fs::FileType;

/// The name of the state folder in a snapshot. Being an entry itself, it keeps its owner and mode.
pub(crate) const STATE: &str = "state";
/// The entry with restic's cache, which is the only one that outlasts its work.
pub(crate) const CACHE: &str = "cache";

pub(crate) fn work_root(layout: &DataLayout) -> PathBuf {
    layout.staging_root().join("backups")
}

pub(crate) fn open_work_root(layout: &DataLayout) -> anyhow::Result<OpenFolder> {
    check_state_disk(layout)?;
    let root = work_root(layout);
    let made = make_folder(&layout.staging_root(), OWNER_ONLY).and_then(|()| make_folder(&root, OWNER_ONLY));
    made.and_then(|()| OpenFolder::open(&root)).with_context(|| format!("cannot make {}", root.display()))
}

/// The entry in which a backup of the slot is made.
pub(crate) fn name_for_saving(slot: &SlotId) -> String {
    slot_dir_name(slot)
}

/// The entry into which the backup for this generation is downloaded.
pub(crate) fn name_for_restoring(slot: &SlotId, generation: Token) -> String {
    format!("{}@{generation}", slot_dir_name(slot))
}

/// Counts the entries below `parent` that restic is to store.
pub(crate) fn count_entries(parent: &OpenFolder) -> anyhow::Result<u64> {
    let mut count = 0;
    parent.visit_tree(|_, _, stat| {
        count += u64::from(file_type(stat) != FileType::Socket);
        Ok(())
    })?;
    Ok(count)
}

/// Removes these paths from a copy, and returns the size of their files. A folder stays with its owner and mode, so that
/// the service can fill it again. No link is followed.
pub(crate) fn remove_excluded(state: &OpenFolder, paths: &[String]) -> anyhow::Result<u64> {
    let mut bytes = 0;
    let size = |stat: &rustix::fs::Stat| {
        if file_type(stat) == FileType::RegularFile { stat.st_size.unsigned_abs() } else { 0 }
    };
    for (above, name) in paths.iter().map(Path::new).filter_map(|path| path.parent().zip(path.file_name())) {
        let Some(parent) = unless_gone(state.open_below(above))? else { continue };
        if let Some(folder) = unless_gone(parent.open_own_folder(name))? {
            folder.visit_tree(|_, _, stat| {
                bytes += size(stat);
                Ok(())
            })?;
            folder.read_names()?.iter().try_for_each(|entry| folder.remove_all(entry))?;
        } else if let Some(stat) = unless_gone(parent.stat_entry(name))? {
            bytes += size(&stat);
            parent.remove_all(name)?;
        }
    }
    Ok(bytes)
}
