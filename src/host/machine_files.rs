//! The files of a virtual machine in its instance's folder.
//!
//! An emulator opens its disk by name again and again, and AppArmor allows it only that name. So a disk that was opened
//! outside of the state folder, by a live migration or by an earlier release, enters the state folder as a hard link.
//! The *loose* name goes at the next boot, or when the state folder is put aside.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use quorate_model::ids::Token;
use quorate_model::spec::MACHINE_STATE_DIR;
use rustix::fs::{AtFlags, FileType, fsync, linkat};
use rustix::io::Errno;

use crate::beneath::{OpenFolder, file_type, unless_gone};
use crate::data_mark::MARK_FILE;
use crate::file_modes::PASS_THROUGH;
use crate::layout::DISK_SUFFIX;

/// The disk, in the state folder.
pub const DISK_FILE: &str = "disk.raw";
/// The disk of an earlier release, in the state folder until the next boot converts it.
pub const OVERLAY_FILE: &str = "overlay.qcow2";
/// The data for cloud-init, in the instance's folder.
pub const SEED_FILE: &str = "cloud-init.iso";
/// The ending of the name under which a live migration receives a whole disk.
pub const ARRIVAL_SUFFIX: &str = ".arrival.raw";

pub fn is_loose_disk(name: &OsStr) -> bool {
    [DISK_SUFFIX, ARRIVAL_SUFFIX].iter().any(|suffix| name.as_encoded_bytes().ends_with(suffix.as_bytes()))
}

/// Makes the overlay of an earlier release the disk in the state folder, unless that folder has something already.
pub fn adopt_overlay(instance_folder: &Path) -> io::Result<()> {
    let Some(holder) = unless_gone(OpenFolder::open(instance_folder))? else { return Ok(()) };
    // A marked folder has the data that the cluster chose, even if it is empty. State may lag behind that choice.
    if unless_gone(holder.stat_entry(MARK_FILE))?.is_some() {
        return Ok(());
    }
    let state = match holder.create_folder(MACHINE_STATE_DIR, PASS_THROUGH) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            holder.open_folder(MACHINE_STATE_DIR)?
        }
        created => created?,
    };
    if !state.read_names()?.is_empty() {
        return Ok(());
    }
    let overlays = holder.read_names()?.into_iter().filter_map(|name| {
        let token: Token = name.to_str()?.strip_suffix(DISK_SUFFIX)?.parse().ok()?;
        Some((token, name))
    });
    let Some((_, newest)) = overlays.max() else { return Ok(()) };
    match linkat(&holder, &newest, &state, OVERLAY_FILE, AtFlags::empty()) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    fsync(&state)?;
    Ok(fsync(&holder)?)
}

/// Removes the loose names of the disk in `state`, which would keep its space in use after the folder is erased.
pub(crate) fn remove_loose_names(holder: &OpenFolder, state: &OpenFolder) -> io::Result<()> {
    let identify = |folder: &OpenFolder, name: &OsStr| {
        let stat = folder.stat_entry(name).ok()?;
        (file_type(&stat) == FileType::RegularFile).then_some((stat.st_dev, stat.st_ino))
    };
    for disk in [DISK_FILE, OVERLAY_FILE].into_iter().filter_map(|name| identify(state, OsStr::new(name))) {
        for name in holder.read_names()? {
            if is_loose_disk(&name) && identify(holder, &name) == Some(disk) {
                holder.remove_all(&name)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_newest_overlay_is_adopted_and_only_its_loose_name_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let loose = |name: &str| folder.path().join(format!("{name}{DISK_SUFFIX}"));
        let names = ["1.9", "1.10", "move-3"];
        for name in names {
            fs::write(loose(name), name).unwrap();
        }
        adopt_overlay(folder.path()).unwrap();
        let state = folder.path().join(MACHINE_STATE_DIR);
        remove_loose_names(&OpenFolder::open(folder.path()).unwrap(), &OpenFolder::open(&state).unwrap())
            .unwrap();
        adopt_overlay(folder.path()).unwrap();
        assert_eq!(fs::read_to_string(state.join(OVERLAY_FILE)).unwrap(), "1.10");
        assert_eq!(names.map(|name| loose(name).exists()), [true, false, true]);
    }
}
