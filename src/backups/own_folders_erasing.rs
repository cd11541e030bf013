//! Erases what restores have replaced in a project's own folders, and makes room in them for `--erase-first`.
//!
//! # Safety
//!
//! Replaced content stays while an operator has yet to decide about it. After that it goes with the volumes of its time,
//! or when its disk needs the room. Excluded paths are in no backup, so they are never erased.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_copies::room::read_disk_space;
use quorate_host::beneath::{OpenFolder, file_type, unless_gone};
use quorate_host::data_folder::{explain_missing_data, list_slot_folders};
use quorate_model::ids::{SlotId, Token};
use quorate_model::own_folders::find_replaced_content;
use quorate_model::room::DiskAmount;
use quorate_model::units::WallMs;
use quorate_state::State;
use quorate_state::command::DataChange;
use rustix::fs::{AtFlags, FileType, Stat, unlinkat};

use crate::BackupNode;
use crate::downloading::has_room_left;
use crate::own_folders::OwnPlace;
use crate::own_folders_journal::{FolderJournal, FolderSwap, ReplacedFate};

/// True once the stack has started on the content of this generation or a later one, and its operator has accepted that.
fn is_settled(state: &State, slot: &SlotId, generation: Token) -> bool {
    state.open_recovery().is_none()
        && state.data.get(slot).is_none_or(|data| {
            data.displaced.is_empty()
                && data.choice.is_none()
                && data.pending.is_none()
                && data.home.as_ref().is_some_and(|home| home.generation >= generation)
        })
}

/// Erases the oldest replaced content that is due, or that lies on the device which is `short_of_room`. Returns false if
/// there is none.
pub(crate) fn erase_replaced_content(
    node: &dyn BackupNode,
    slot: &SlotId,
    journal: &mut FolderJournal,
    short_of_room: Option<u64>,
) -> anyhow::Result<bool> {
    let state = node.state();
    if !node.is_current(&state) || journal.history.is_swapping() {
        return Ok(false);
    }
    let is_due = |swap: &FolderSwap| {
        let generation = swap.replacement.generation;
        let is_room_needed = || state.covers_slot(slot) && lacks_room(swap, short_of_room).unwrap_or(false);
        match &swap.fate {
            ReplacedFate::Kept | ReplacedFate::Erased => false,
            ReplacedFate::Erasing => true,
            ReplacedFate::WithVolumes { dir } => {
                is_settled(&state, slot, generation)
                    && (!may_have_older_volumes(node, slot, dir, generation) || is_room_needed())
            }
        }
    };
    let due = journal.history.swaps.iter().position(|swap| is_due(swap) && swap.reopen().is_ok());
    let Some(index) = due else { return Ok(false) };
    let swap = &journal.history.swaps[index];
    if let ReplacedFate::WithVolumes { dir } = &swap.fate {
        give_up_copies(node, slot, dir, &journal.history.swaps, swap);
        if !is_settled(&node.state(), slot, swap.replacement.generation) {
            return Ok(false);
        }
    }
    journal.history.swaps[index].fate = ReplacedFate::Erasing;
    journal.save()?;
    let swap = &mut journal.history.swaps[index];
    erase_aside(swap)?;
    // A download that is short of room has the holder open.
    if short_of_room.is_none() {
        swap.reopen()?.remove_empty_holder()?;
    }
    tracing::info!(%slot, "what a restore had replaced in {} is erased", swap.folder.path);
    swap.fate = ReplacedFate::Erased;
    journal.save()?;
    Ok(true)
}

/// Tells the cluster which copies need the content that is `due`, so that it refuses them while the stack still runs.
fn give_up_copies(node: &dyn BackupNode, slot: &SlotId, dir: &str, swaps: &[FolderSwap], due: &FolderSwap) {
    let state = node.state();
    for found in list_slot_folders(node.layout(), slot, dir) {
        let generation = found.report.mark.generation;
        let history =
            swaps.iter().filter(|swap| swap.folder.name == due.folder.name).map(|swap| swap.replacement);
        let named = state.find_remaining_volumes(slot, node.name(), generation);
        if due.aside.is_some()
            && find_replaced_content(history, generation) == Some(due.replacement.generation)
            && named.is_none_or(|named| named.iter().any(|written| due.folder.is_called(written)))
        {
            // A full disk may keep this from being recorded, and needs the room all the more.
            node.record_change(slot, DataChange::GiveUpCopy { node: node.name().clone(), generation });
        }
    }
}

fn lacks_room(swap: &FolderSwap, short_of_room: Option<u64>) -> anyhow::Result<bool> {
    let place = swap.reopen()?;
    let disk = place.open_mounted()?.unwrap_or(place.parent);
    let path = disk.descriptor_path();
    Ok(Some(disk.stat()?.st_dev) == short_of_room
        || (read_disk_space(&path).is_ok() && !has_room_left(&path)))
}

fn may_have_older_volumes(node: &dyn BackupNode, slot: &SlotId, dir: &str, generation: Token) -> bool {
    list_slot_folders(node.layout(), slot, dir).iter().any(|found| found.report.mark.generation < generation)
        || explain_missing_data(node.layout(), slot, dir).is_some()
}

fn erase_aside(swap: &FolderSwap) -> anyhow::Result<()> {
    let Some(name) = &swap.aside else { return Ok(()) };
    let place = swap.reopen()?;
    let holder = place.open_holder()?;
    if let Some(aside) = unless_gone(holder.open_folder(name))? {
        match unless_gone(aside.open_folder(&place.name))? {
            Some(folder) => {
                erase_except(&folder, &swap.excluded)?;
                let _stays_with_excluded_paths = unlinkat(&aside, place.name.as_os_str(), AtFlags::REMOVEDIR);
            }
            None => aside.remove_all(&place.name)?,
        }
        let _stays_for_other_folders = unlinkat(&holder, name.as_str(), AtFlags::REMOVEDIR);
    }
    Ok(())
}

fn erase_except(folder: &OpenFolder, excluded: &[String]) -> anyhow::Result<()> {
    folder.visit_branches(|parent, path, _| {
        if excluded.iter().any(|kept| Path::new(kept).starts_with(path)) {
            return Ok(!is_listed(excluded, path));
        }
        parent.remove_all(path.file_name().unwrap_or_default())?;
        Ok(false)
    })
}

fn is_listed(paths: &[String], path: &Path) -> bool {
    paths.iter().any(|listed| Path::new(listed) == path)
}

/// Visits the files of a folder that go into its backups. A mount of a single file has none.
fn visit_saved_files(
    place: &OwnPlace,
    excluded: &[String],
    mut visit: impl FnMut(&OpenFolder, &Path, &Stat) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let Some(folder) = unless_gone(place.parent.open_folder(&place.name))? else { return Ok(()) };
    folder.visit_branches(|parent, path, stat| {
        let is_saved = !is_listed(excluded, path);
        if is_saved && file_type(stat) == FileType::RegularFile {
            visit(parent, path, stat)?;
        }
        Ok(is_saved)
    })
}

/// The least room that [`erase_saved_files`] frees. A file with several names may have one outside the folder.
pub(crate) fn measure_saved_files(place: &OwnPlace, excluded: &[String]) -> anyhow::Result<DiskAmount> {
    let mut size = DiskAmount::default();
    visit_saved_files(place, excluded, |_, _, stat| {
        if stat.st_nlink == 1 {
            size = size.plus(DiskAmount { bytes: stat.st_blocks.unsigned_abs() * 512, inodes: 1 });
        }
        Ok(())
    })?;
    Ok(size)
}

/// Erases the files that the backup of this time has. A program of the host may have written others since.
pub(crate) fn erase_saved_files(
    place: &OwnPlace,
    excluded: &[String],
    saved_at: WallMs,
) -> anyhow::Result<()> {
    // The removal of one name changes the time of a file under its other names.
    let mut linked = BTreeSet::new();
    visit_saved_files(place, excluded, |parent, path, stat| {
        if i128::from(stat.st_ctime) < i128::from(saved_at.0 / 1_000) || linked.contains(&stat.st_ino) {
            linked.extend((stat.st_nlink > 1).then_some(stat.st_ino));
            unlinkat(parent, path.file_name().unwrap_or_default(), AtFlags::empty())?;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn what_no_backup_has_is_not_erased() {
        let project = tempfile::tempdir().unwrap();
        let data = project.path().join("data");
        fs::create_dir_all(data.join("media/movies")).unwrap();
        let files = ["note", "media/photo", "media/movies/one"].map(|name| data.join(name));
        let excluded = ["media/movies".to_owned()];
        let place = OwnPlace::create(data.to_str().unwrap()).unwrap();
        let survive = |erase: &dyn Fn() -> anyhow::Result<()>| {
            for file in &files {
                fs::write(file, "text").unwrap();
            }
            erase().unwrap();
            files.each_ref().map(|file| file.exists())
        };
        assert_eq!(survive(&|| erase_saved_files(&place, &excluded, WallMs(1_000))), [true; 3]);
        assert_eq!(survive(&|| erase_saved_files(&place, &excluded, WallMs(u64::MAX))), [false, false, true]);
        assert_eq!(survive(&|| erase_except(&OpenFolder::open(&data)?, &excluded)), [false, false, true]);
    }
}
