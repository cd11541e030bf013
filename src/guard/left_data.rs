//! Keeps the data of deleted services. The slot's folder is moved aside, and the next start of a slot with the same
//! name gets it back. The node decides when the folder is erased.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, bail};
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::data_folder::MARK_FILE;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::layout::{DISK_SUFFIX, DataLayout, LeftData};
use quorate_model::ids::{SlotId, Token};
use rustix::fs::FileType;

/// Moves a slot's folder aside if it contains data, and returns true if so. A virtual machine's disk does not count as
/// data, because each placement gets a new one.
pub fn put_aside(layout: &DataLayout, slot: &SlotId, token: Token) -> anyhow::Result<bool> {
    let folder = layout.instance_dir(slot);
    if !holds_data(&folder) {
        return Ok(false);
    }
    let root = layout.deleted_root();
    make_folder(&root, OWNER_ONLY).with_context(|| format!("cannot make {}", root.display()))?;
    let aside = root.join(LeftData { slot: slot.clone(), token, superseded: false }.folder_name());
    fs::rename(&folder, &aside)
        .with_context(|| format!("cannot move {} to {}", folder.display(), aside.display()))?;
    Ok(true)
}

fn holds_data(folder: &Path) -> bool {
    let scan = match OpenFolder::open(folder) {
        Err(error) => return error.kind() != io::ErrorKind::NotFound,
        Ok(folder) => folder.visit_tree(|_, path, stat| {
            let disk = path.as_os_str().as_encoded_bytes().ends_with(DISK_SUFFIX.as_bytes());
            if file_type(stat) != FileType::Directory && !disk && path != Path::new(MARK_FILE) {
                bail!("this is data");
            }
            Ok(())
        }),
    };
    // Any error counts as data: a folder that cannot be inspected must not be deleted.
    scan.is_err()
}

/// If the slot has no folder on this node, restores the newest one that was moved aside when its service was deleted.
/// Returns the path that the folder was restored from.
pub fn take_up(layout: &DataLayout, slot: &SlotId) -> anyhow::Result<Option<PathBuf>> {
    let folder = layout.instance_dir(slot);
    if folder.exists() {
        return Ok(None);
    }
    let names = match fs::read_dir(layout.deleted_root()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.context("cannot look for what an earlier service of that name left")?,
    };
    let left = names.flatten().filter_map(|entry| LeftData::parse_folder_name(entry.file_name().to_str()?));
    let Some(newest) =
        left.filter(|left| left.slot == *slot && !left.superseded).max_by_key(|left| left.token)
    else {
        return Ok(None);
    };
    let aside = layout.deleted_root().join(newest.folder_name());
    match fs::rename(&aside, &folder) {
        // The folder's retention expired just now, and the node erased it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot move {} back", aside.display())),
        Ok(()) => Ok(Some(aside)),
    }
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
        let aside = |token: &str| put_aside(&layout, &slot, token.parse().unwrap()).unwrap();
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
}
