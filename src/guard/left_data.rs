//! Keeps the data of deleted services. The slot's folder is moved aside, and the next start of a slot with the same
//! name gets it back. The node decides when the folder is erased.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, ensure};
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::copy_number::NUMBER_FILE;
use quorate_host::data_folder::list_aside;
use quorate_host::data_mark::{MARK_FILE, read_mark};
use quorate_host::file_modes::{PASS_THROUGH, make_folder};
use quorate_host::layout::{DataLayout, INSTANCES, LeftData, slot_dir_name};
use quorate_host::local_copy::move_entry;
use quorate_host::machine_files::{SEED_FILE, is_loose_disk};
use quorate_host::mounts::{find_mount_below, is_same_mount};
use quorate_host::state_disk::{
    choose_aside_path, choose_root_beside, find_linked_instance, forget_removed_instance, link_instance,
    remove_link, sync_parent,
};
use quorate_model::ids::{SlotId, Token};
use rustix::fs::FileType;

/// A folder with more entries than this counts as data, even if they are all empty folders. Starts and stops wait
/// behind the search, and the service may be deployed again at once.
const MAX_SEARCHED_ENTRIES: usize = 100;

/// What became of the folder of a deleted service's slot.
#[derive(Debug, PartialEq, Eq)]
pub enum LeftFolder {
    /// It is listed among the data of deleted services.
    Kept,
    /// It holds no data, and is to be removed from this path.
    Empty(PathBuf),
}

/// Moves a slot's folder aside if it contains data. `token` is the highest that the deleted service had here.
pub fn put_aside(layout: &DataLayout, slot: &SlotId, token: Token) -> anyhow::Result<LeftFolder> {
    forget_removed_instance(layout, slot)?;
    let entry = layout.instance_dir(slot);
    let linked = find_linked_instance(layout, slot)?;
    let folder = linked.clone().unwrap_or_else(|| entry.clone());
    let opened = match OpenFolder::open(&folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(LeftFolder::Empty(folder)),
        opened => opened.with_context(|| format!("cannot open {}", folder.display()))?,
    };
    let has_data = holds_data(&opened);
    // The node waits only a while for this thread, and may already have prepared the folder for a new service.
    let mark = read_mark(&opened)?.into_intact();
    ensure!(
        mark.is_none_or(|mark| mark.data.generation <= token),
        "{} stays, because a later service of that name uses it",
        folder.display()
    );
    if find_mount_below(&folder.canonicalize()?)?.is_some() {
        // The mount would move along, and the next boot would put its old data on top of those of a new service. So the
        // folder stays, and only a link to it is listed among the kept data.
        let left = LeftData { slot: slot.clone(), token, superseded: false };
        symlink(&entry, choose_aside_path(&choose_root_beside(layout, &folder)?, left)?)?;
        return Ok(LeftFolder::Kept);
    }
    let outcome = if has_data {
        let root = choose_root_beside(layout, folder.parent().unwrap_or(&folder))?;
        let aside = choose_aside_path(&root, LeftData { slot: slot.clone(), token, superseded: false })?;
        let moved = fs::rename(&folder, &aside).and_then(|()| sync_parent(&aside));
        moved.with_context(|| format!("cannot move {} to {}", folder.display(), aside.display()))?;
        LeftFolder::Kept
    } else {
        LeftFolder::Empty(folder)
    };
    if linked.is_some() {
        remove_link(&entry)?;
    }
    Ok(outcome)
}

/// True unless the folder is known to have nothing but a few empty folders. A machine's files outside of its state
/// folder do not count as data, because each placement gets new ones.
fn holds_data(folder: &OpenFolder) -> bool {
    let mut count = 0;
    let search = folder.visit_tree(|_, path, stat| {
        count += 1;
        let is_disk = is_loose_disk(path.as_os_str()) || path == Path::new(SEED_FILE);
        let is_data = file_type(stat) != FileType::Directory
            && !is_disk
            && path != Path::new(MARK_FILE)
            && path != Path::new(NUMBER_FILE);
        ensure!(!is_data && count <= MAX_SEARCHED_ENTRIES, "the search is over");
        Ok(())
    });
    // Any other error counts as data too: a folder that cannot be inspected must not be deleted.
    search.is_err()
}

/// If the slot has no folder on this node, restores the newest one that was moved aside when its service was deleted.
/// Returns the path that the folder was restored from.
pub fn take_up(layout: &DataLayout, slot: &SlotId) -> anyhow::Result<Option<PathBuf>> {
    forget_removed_instance(layout, slot)?;
    if layout.instance_dir(slot).try_exists()? {
        return Ok(None);
    }
    // On a disk that cannot be read, there may be newer data than any that are listed.
    let (all, listed) = list_aside(layout);
    let own = all.into_iter().filter(|(_, left)| left.slot == *slot && !left.superseded);
    // A link to the place itself has nothing to restore once that is gone.
    let own =
        own.filter(|(path, _)| !path.read_link().is_ok_and(|target| target == layout.instance_dir(slot)));
    let Some((aside, _)) = own.max_by_key(|(_, left)| left.token) else {
        // A service without state must start all the same. The node checks the disks of all others itself.
        return Ok(None);
    };
    listed?;
    match move_back(layout, slot, &aside) {
        Ok(()) => Ok(Some(aside)),
        // The folder's retention expired just now, and the node erased it.
        Err(_) if matches!(aside.try_exists(), Ok(false)) && !layout.instance_dir(slot).exists() => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot move {} back", aside.display())),
    }
}

/// Makes a folder that was put aside the slot's folder again, on the disk where it is.
fn move_back(layout: &DataLayout, slot: &SlotId, aside: &Path) -> anyhow::Result<()> {
    let (deleted, name) = aside.parent().zip(aside.file_name()).context("it has no name")?;
    let root = deleted.parent().context("it has no root")?;
    let instances = layout.instances_root();
    make_folder(&instances, PASS_THROUGH)?;
    if root.is_symlink() && !is_same_mount(deleted, &instances)? {
        let folder = fs::read_link(root)?.join(INSTANCES).join(slot_dir_name(slot));
        make_folder(&root.join(INSTANCES), PASS_THROUGH)?;
        // The link comes first. After a crash, it leads nowhere and is removed, whereas a folder without it is not found.
        link_instance(layout, slot, &folder)?;
        fs::rename(aside, &folder)?;
        return Ok(sync_parent(&folder)?);
    }
    move_entry(
        &OpenFolder::open(deleted)?,
        name,
        &OpenFolder::open(&instances)?,
        slot_dir_name(slot).as_ref(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_folder_with_anything_in_it_comes_back() {
        let dir = tempfile::tempdir().unwrap();
        let layout = DataLayout::new(dir.path());
        let slot = "db/0".parse().unwrap();
        let file = layout.instance_dir(&slot).join("data/rows");
        let aside =
            |token: &str| put_aside(&layout, &slot, token.parse().unwrap()).unwrap() == LeftFolder::Kept;
        assert!(!aside("1.2"), "there is none");
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        assert!(!aside("1.2"), "it is empty");
        for (token, text) in [("1.9", "old"), ("1.10", "new")] {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, text).unwrap();
            assert!(aside(token));
        }
        assert!(take_up(&layout, &"db/1".parse().unwrap()).unwrap().is_none());
        let came = take_up(&layout, &slot).unwrap().unwrap();
        assert_eq!(came, layout.deleted_root().join("db.0@1.10"));
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert!(take_up(&layout, &slot).unwrap().is_none(), "it has a folder now");
        fs::remove_dir_all(layout.instance_dir(&slot)).unwrap();
        fs::rename(layout.deleted_root().join("db.0@1.9"), layout.deleted_root().join("db.0@1.9@old"))
            .unwrap();
        assert!(take_up(&layout, &slot).unwrap().is_none(), "newer data are elsewhere");
    }

    #[test]
    fn a_late_deletion_leaves_the_folder_of_the_next_service_alone() {
        let dir = tempfile::tempdir().unwrap();
        let layout = DataLayout::new(dir.path());
        let slot = "db/0".parse().unwrap();
        let folder = layout.instance_dir(&slot);
        fs::create_dir_all(folder.join("data")).unwrap();
        fs::write(folder.join(MARK_FILE), r#"{"generation":"1.18","dir":"data"}"#).unwrap();
        let error = put_aside(&layout, &slot, "1.12".parse().unwrap()).unwrap_err();
        assert!(error.to_string().contains("a later service"), "{error}");
        // A cache's tree of empty folders is kept without being searched to its end.
        for number in 0..=MAX_SEARCHED_ENTRIES {
            fs::create_dir(folder.join(format!("data/{number}"))).unwrap();
        }
        assert_eq!(put_aside(&layout, &slot, "1.20".parse().unwrap()).unwrap(), LeftFolder::Kept);
    }
}
