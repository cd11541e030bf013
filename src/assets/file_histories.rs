//! Stores which sources each slot's files were last loaded from. The slot's own files go when its claim ends, as at every
//! reboot, so these records have a folder of their own. They hold no secret: a secret is a version number there.

use std::path::PathBuf;
use std::{fs, io};

use quorate_host::atomic_file::{Durability, replace_through};
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::layout::{DataLayout, parse_slot_dir_name, slot_dir_name};
use quorate_model::file_trials::FileHistory;
use quorate_model::ids::SlotId;

fn histories_dir(layout: &DataLayout) -> PathBuf {
    layout.root().join("loaded-files")
}

/// Returns an empty history if there is none, or it cannot be read.
pub fn read_history(layout: &DataLayout, slot: &SlotId) -> FileHistory {
    let bytes = fs::read(histories_dir(layout).join(slot_dir_name(slot))).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Replaces the slot's history, durably.
pub fn write_history(layout: &DataLayout, slot: &SlotId, history: &FileHistory) -> io::Result<()> {
    let folder = histories_dir(layout);
    make_folder(&folder, OWNER_ONLY)?;
    let draft = folder.join(format!(".tmp{:x}", rand::random::<u64>()));
    let path = folder.join(slot_dir_name(slot));
    replace_through(&draft, &path, &serde_json::to_vec(history)?, Durability::Synced)
}

/// Removes the histories of the slots that are not needed any more.
pub fn remove_histories(layout: &DataLayout, is_gone: impl Fn(&SlotId) -> bool) {
    for entry in fs::read_dir(histories_dir(layout)).into_iter().flatten().flatten() {
        if entry.file_name().to_str().and_then(parse_slot_dir_name).is_some_and(|slot| is_gone(&slot)) {
            // What stays behind is removed the next time.
            drop(fs::remove_file(entry.path()));
        }
    }
}
