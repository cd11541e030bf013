//! What the two ways to a clone's data have in common: the checks of room and memory, the volumes for the original's folders
//! of the host, and the load of the dump.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use quorate_copies::bookings::RoomBooking;
use quorate_copies::room::NoRoom;
use quorate_host::beneath::{OpenFolder, file_type, unless_gone};
use quorate_model::effect::PrepareData;
use quorate_model::project_clone::{FOLDER_CONTENT, name_folder_volume};
use quorate_model::project_database::DatabaseVersion;
use quorate_model::room::DiskAmount;
use quorate_model::units::MemoryMib;
use quorate_state::State;
use rustix::fs::FileType;

use super::setbacks::LateServer;
use crate::BackupNode;
use crate::database_versions::restoring::ChosenDump;
use crate::database_versions::server::PassingFault;
use crate::downloading::STATE_MODE;
use crate::restic_run::ResticCaller;
use crate::work_folder::{FOLDERS, STATE, work_root};

const LEAST_MEMORY: MemoryMib = MemoryMib(256);

pub(super) struct CloneTask<'a> {
    pub(super) node: &'a dyn BackupNode,
    pub(super) order: &'a PrepareData,
    /// The work folder, which may not exist yet.
    pub(super) folder: PathBuf,
    pub(super) caller: ResticCaller<'a>,
}

impl CloneTask<'_> {
    pub(super) fn has_whole_files(&self) -> std::io::Result<bool> {
        self.folder.join(STATE).try_exists()
    }

    /// Books room for the files, and for so many bytes of the database. Unlike a restore, it erases nothing for that.
    pub(super) fn admit(&self, files: DiskAmount, database_bytes: u64) -> anyhow::Result<RoomBooking> {
        let node = self.node.name();
        if let Some((available, needed)) =
            find_memory_shortage(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default())
        {
            anyhow::bail!("{node} has only {available} of memory available, and a clone needs {needed}");
        }
        let root = work_root(self.node.layout());
        // What an earlier attempt has left must not count against the room.
        OpenFolder::open(&root)?
            .remove_all(self.folder.file_name().context("the work folder has no name")?)?;
        let booked = RoomBooking::take(&root, files.plus(DiskAmount { bytes: database_bytes, inodes: 0 }));
        booked.map_err(NoRoom::AtStart).with_context(|| format!("the clone does not fit on {node}"))
    }

    /// True if the clone gets the content of the original's folder of the host that has this name. A restricted deploy has
    /// no right to the files of the host.
    pub(super) fn takes_folder(&self, state: &State, name: &str) -> bool {
        let volume = name_folder_volume(name);
        let spec = state.services.get(&self.order.slot.service).map(|service| &service.spec);
        let stack = spec.filter(|spec| !spec.origin.restricted).and_then(|spec| spec.stack.as_ref());
        stack.is_some_and(|stack| stack.volumes.iter().any(|declared| declared.name == volume))
    }

    pub(super) fn load(&self, dump: &ChosenDump<'_>) -> anyhow::Result<DatabaseVersion> {
        let loaded = dump.load_for_clone(self.node, &self.order.slot, self.order.generation);
        loaded.map_err(|error| if error.is::<PassingFault>() { error.context(LateServer) } else { error })
    }
}

/// Returns the available and the needed memory if the first is less. The share is the one below which a node warns.
fn find_memory_shortage(meminfo: &str) -> Option<(MemoryMib, MemoryMib)> {
    let read_mib = |key: &str| {
        let kib = meminfo
            .lines()
            .find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse::<u64>().ok());
        Some(kib? >> 10)
    };
    let (available, needed) =
        (read_mib("MemAvailable:")?, (read_mib("MemTotal:")? / 20).clamp(LEAST_MEMORY.0, 1_024));
    (available < needed).then_some((MemoryMib(available), MemoryMib(needed)))
}

/// Turns each folder of the host in a draft, which is laid out like a snapshot, into a volume of its state folder.
pub(super) fn move_folders_into_volumes(draft: &OpenFolder) -> anyhow::Result<()> {
    let Some(folders) = unless_gone(draft.open_folder(FOLDERS))? else { return Ok(()) };
    let state = draft.open_folder(STATE)?;
    let owner = state.stat()?;
    for name in folders.read_names()? {
        let text = name.to_string_lossy();
        // An engine would follow a link as root.
        ensure!(
            matches!(file_type(&folders.stat_entry(&name)?), FileType::Directory | FileType::RegularFile),
            "the copy of {text} is neither a folder nor a file"
        );
        let volume = name_folder_volume(&text);
        state.remove_all(&volume)?;
        let volume = state.create_folder(&volume, STATE_MODE)?;
        folders.rename(&name, &volume, FOLDER_CONTENT)?;
        volume.set_owner(owner.st_uid, owner.st_gid)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_larger_host_has_to_have_more_memory_available() {
        let is_short = |total: u64, available: u64| {
            let text = format!(
                "MemTotal: {} kB\nMemFree: 1 kB\nMemAvailable:   {} kB\n",
                total << 10,
                available << 10
            );
            find_memory_shortage(&text).is_some()
        };
        assert_eq!([is_short(1_024, 255), is_short(1_024, 256), is_short(16_000, 700)], [true, false, true]);
    }

    #[test]
    fn a_folder_or_file_of_the_host_becomes_the_content_of_a_volume_and_a_link_does_not() {
        let draft = tempfile::tempdir().unwrap();
        let [state, folders] = [STATE, FOLDERS].map(|name| draft.path().join(name));
        fs::create_dir(&state).unwrap();
        fs::create_dir_all(folders.join("uploads")).unwrap();
        fs::write(folders.join("app.db"), "rows").unwrap();
        let open = OpenFolder::open(draft.path()).unwrap();
        move_folders_into_volumes(&open).unwrap();
        let content = |name| state.join(name_folder_volume(name)).join(FOLDER_CONTENT);
        assert!(content("uploads").is_dir() && content("app.db").is_file());

        std::os::unix::fs::symlink(&state, folders.join("link")).unwrap();
        move_folders_into_volumes(&open).unwrap_err();
    }
}
