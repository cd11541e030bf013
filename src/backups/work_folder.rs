//! The node's folder for copies on their way to or from a repository. It lies among the staged copies, so that it is on
//! the disk of the state folders, and closed to every other account.

use std::path::PathBuf;

use anyhow::Context;
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::layout::{DataLayout, slot_dir_name};
use quorate_host::state_disk::check_state_disk;
use quorate_model::ids::{SlotId, Token};
use rustix::fs::FileType;

/// The name of the state folder in a snapshot. Being an entry itself, it keeps its owner and mode.
pub(crate) const STATE: &str = "state";
/// The folder of a snapshot that has the project's own folders.
pub(crate) const FOLDERS: &str = "folders";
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
