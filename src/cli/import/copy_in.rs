//! Copies folders of this host into the state folders of its node, and keeps a receipt for each copy.
//!
//! # Safety
//!
//! - The command copies with its caller's rights, and only for the account that owns the node's data directory. That
//!   account can read the cluster's secret anyway, so the copy gives nobody a file that was closed to them.
//! - All copies of a deploy grow outside the instances' folders. They are moved there only when all are complete and
//!   synced, and no original has changed meanwhile.
//! - A copy is replaced only while no instance has started on it. Every start writes a new generation beside the state
//!   folder, and the receipt has the generation from before the copy.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_host::atomic_file::{Durability, replace_through};
use quorate_host::beneath::OpenFolder;
use quorate_host::data_mark::{StoredMark, read_mark};
use quorate_host::file_modes::{OWNER_ONLY, make_folder, open_private};
use quorate_host::instance_folder::{InstanceFolder, InstanceOwner};
use quorate_host::layout::{DataLayout, slot_dir_name};
use quorate_host::local_copy::{copy_folder, discard_folder, move_entry};
use quorate_host::state_disk;
use quorate_model::disk::DiskSpace;
use quorate_model::ids::{SlotId, Token};
use quorate_state::plan_report::format_bytes;
use rustix::fs::{FlockOperation, Stat, flock};
use serde::{Deserialize, Serialize};

/// The folder of a state root in which the copies grow.
const INCOMING: &str = "incoming";
/// The folder of the data directory with the receipts.
const RECEIPTS: &str = "copied-in";

/// A summary of a tree that changes whenever something in the tree does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct TreeStamp {
    pub(super) entries: u64,
    /// The space that the entries take on the disk.
    pub(super) bytes: u64,
    /// The latest `ctime`, in nanoseconds.
    changed: i128,
}

impl TreeStamp {
    pub(super) fn measure(path: &Path) -> anyhow::Result<Self> {
        let read_change =
            |stat: &Stat| i128::from(stat.st_ctime) * 1_000_000_000 + i128::from(stat.st_ctime_nsec);
        let folder = open_original(path)?;
        let mut summary = Self { changed: read_change(&folder.stat()?), ..Self::default() };
        folder.visit_tree(|_, _, stat| {
            summary.entries += 1;
            summary.bytes += u64::try_from(stat.st_blocks).unwrap_or(0) * 512;
            summary.changed = summary.changed.max(read_change(stat));
            Ok(())
        })?;
        Ok(summary)
    }
}

/// Like an engine, this follows the links that lead to the folder. No link inside it is followed.
fn open_original(path: &Path) -> anyhow::Result<OpenFolder> {
    path.canonicalize()
        .and_then(|real| OpenFolder::open(&real))
        .with_context(|| format!("cannot open {}", path.display()))
}

/// A volume in the state folder of one instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VolumePlace {
    pub(super) slot: SlotId,
    /// The service's `state.dir`.
    pub(super) dir: String,
    pub(super) name: String,
}

/// One folder that has to be copied.
#[derive(Debug, Clone)]
pub(super) struct VolumeCopy {
    pub(super) original: PathBuf,
    /// The original as the operator knows it, such as `the Docker volume shop_rows`.
    pub(super) title: String,
    pub(super) summary: TreeStamp,
    pub(super) place: VolumePlace,
}

#[derive(Serialize, Deserialize)]
struct CopyReceipt {
    original: TreeStamp,
    /// The generation of the state folder at the time of the copy.
    generation: Option<Token>,
}

/// The data directory of a node on this host, which belongs to the caller.
#[derive(Debug, Clone)]
pub(super) struct NodeFolders {
    layout: DataLayout,
}

impl NodeFolders {
    /// Returns `None` for any other account than the node's. Even root stays out of folders that another account controls.
    pub(super) fn open(data_dir: &Path) -> Option<Self> {
        let root = data_dir.canonicalize().ok()?;
        let is_own = fs::metadata(&root).ok()?.uid() == rustix::process::geteuid().as_raw();
        is_own.then(|| Self { layout: DataLayout::new(root) })
    }

    fn locate_volume(&self, place: &VolumePlace) -> PathBuf {
        self.layout.instance_dir(&place.slot).join(&place.dir).join(&place.name)
    }

    fn locate_receipts(&self, slot: &SlotId) -> PathBuf {
        self.layout.root().join(RECEIPTS).join(slot_dir_name(slot))
    }

    fn read_receipt(&self, place: &VolumePlace) -> Option<CopyReceipt> {
        serde_json::from_slice(&fs::read(self.locate_receipts(&place.slot).join(&place.name)).ok()?).ok()
    }

    /// What the original was like when it was last copied to this place.
    pub(super) fn find_copied(&self, place: &VolumePlace) -> Option<TreeStamp> {
        self.read_receipt(place).map(|receipt| receipt.original)
    }

    /// The names of the slot's volumes that were ever copied in.
    pub(super) fn list_copied(&self, slot: &SlotId) -> Vec<String> {
        let entries = fs::read_dir(self.locate_receipts(slot)).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    fn read_generation(&self, slot: &SlotId) -> anyhow::Result<Option<Token>> {
        let holder = match OpenFolder::open(&self.layout.instance_dir(slot)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        match read_mark(&holder)? {
            StoredMark::Missing => Ok(None),
            StoredMark::Intact(mark) => Ok(Some(mark.data.generation)),
            StoredMark::Damaged => bail!("the generation of {slot} is damaged"),
        }
    }

    /// True if the place has the copy of a deploy that did not succeed. No instance has started on it.
    pub(super) fn has_unused_copy(&self, place: &VolumePlace) -> bool {
        let Some(receipt) = self.read_receipt(place) else { return false };
        self.locate_volume(place).exists()
            && self.read_generation(&place.slot).is_ok_and(|now| now == receipt.generation)
    }

    /// True if the place has data that an instance may have written.
    pub(super) fn has_own_data(&self, place: &VolumePlace) -> bool {
        self.locate_volume(place).symlink_metadata().is_ok() && !self.has_unused_copy(place)
    }

    /// True if a deleted service's folder is still in place, so that the node may yet put it aside or erase it.
    pub(super) fn has_marked_folder(&self, slot: &SlotId) -> bool {
        !matches!(self.read_generation(slot), Ok(None))
    }

    /// Fails unless the copies fit beside the reserve that all copies leave on a disk.
    pub(super) fn check_room(&self, copies: &[VolumeCopy]) -> anyhow::Result<()> {
        state_disk::check_state_disk(&self.layout)?;
        let root = self.layout.state_root();
        let disk = rustix::fs::statvfs(&root)?;
        let available = disk.f_bavail.saturating_mul(disk.f_frsize);
        let total = disk.f_blocks.saturating_mul(disk.f_frsize);
        let space = DiskSpace {
            total,
            usable: available,
            available,
            total_inodes: disk.f_files,
            free_inodes: disk.f_ffree,
        };
        let mut room = space.room_above(space.reserve_against_copies()).bytes;
        // What an earlier attempt has left is removed first.
        let unused = copies.iter().filter(|copy| self.has_unused_copy(&copy.place));
        for left in unused.map(|copy| self.locate_volume(&copy.place)).chain([root.join(INCOMING)]) {
            room += TreeStamp::measure(&left).map_or(0, |summary| summary.bytes);
        }
        let needed: u64 = copies.iter().map(|copy| copy.summary.bytes).sum();
        ensure!(
            total == 0 || needed <= room,
            "the copy needs {}, and {} has {} left for copies",
            format_bytes(needed),
            root.display(),
            format_bytes(room)
        );
        Ok(())
    }

    /// Keeps other deploys on this host from copying until the returned file is closed.
    pub(super) fn lock(&self) -> anyhow::Result<File> {
        let receipts = self.layout.root().join(RECEIPTS);
        make_folder(&receipts, OWNER_ONLY)?;
        let file = open_private(&receipts.join("lock"), OpenOptions::new().create(true).write(true))?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)
            .context("another deploy on this host is copying data")?;
        Ok(file)
    }

    pub(super) fn discard_unused_copy(&self, place: &VolumePlace) -> anyhow::Result<()> {
        if self.has_unused_copy(place) {
            discard_folder(&self.open_state(place)?, OsStr::new(&place.name))?;
        }
        Ok(())
    }

    fn open_state(&self, place: &VolumePlace) -> anyhow::Result<OpenFolder> {
        state_disk::forget_removed_instance(&self.layout, &place.slot)?;
        state_disk::create_instance_on_disk(&self.layout, &place.slot)?;
        let path = self.layout.instance_dir(&place.slot);
        let instance = InstanceFolder::open_or_create(&path, InstanceOwner::Engine)?;
        // The files keep their modes, so other accounts of the host must not reach them.
        instance.restrict_to_owner()?;
        let state = instance.open_or_create_state(&place.dir)?;
        rustix::fs::fsync(instance.as_folder())?;
        state_disk::sync_parent(&path)?;
        Ok(state)
    }

    /// Makes all copies, or none. The caller holds the lock.
    pub(super) fn copy_all(&self, copies: &[VolumeCopy]) -> anyhow::Result<()> {
        state_disk::check_state_disk(&self.layout)?;
        for copy in copies {
            self.discard_unused_copy(&copy.place)?;
        }
        let root = OpenFolder::open(&self.layout.state_root())?;
        root.remove_all(INCOMING)?;
        let incoming = root.create_folder(INCOMING, OWNER_ONLY)?;
        let outcome = write_drafts(copies, &incoming).and_then(|()| self.install_drafts(copies, &incoming));
        let removed = root.remove_all(INCOMING);
        outcome?;
        Ok(removed?)
    }

    fn install_drafts(&self, copies: &[VolumeCopy], incoming: &OpenFolder) -> anyhow::Result<()> {
        for VolumeCopy { place, .. } in copies {
            ensure!(!self.has_own_data(place), "{} has got other data meanwhile", place.slot);
        }
        for (at, VolumeCopy { place, summary, .. }) in copies.iter().enumerate() {
            // The receipt comes first, or a crash would leave a copy that passes for the service's own data.
            let receipt = CopyReceipt { original: *summary, generation: self.read_generation(&place.slot)? };
            let receipts = self.locate_receipts(&place.slot);
            make_folder(&receipts, OWNER_ONLY)?;
            state_disk::sync_parent(&receipts)?;
            let bytes = serde_json::to_vec(&receipt)?;
            replace_through(&receipts.join(".new"), &receipts.join(&place.name), &bytes, Durability::Synced)?;
            move_entry(
                incoming,
                OsStr::new(&at.to_string()),
                &self.open_state(place)?,
                OsStr::new(&place.name),
            )?;
        }
        Ok(())
    }
}

fn write_drafts(copies: &[VolumeCopy], incoming: &OpenFolder) -> anyhow::Result<()> {
    for (at, copy) in copies.iter().enumerate() {
        let original = open_original(&copy.original)?;
        copy_folder(&original, incoming, OsStr::new(&at.to_string()))
            .with_context(|| format!("cannot copy {}", copy.title))?;
    }
    // Checked after the last copy, so that all volumes show the same moment.
    for copy in copies {
        let is_unchanged = TreeStamp::measure(&copy.original)? == copy.summary;
        ensure!(is_unchanged, "something wrote to {} during the copy", copy.title);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_host::data_mark::{Mark, write_mark};
    use quorate_model::data::DataMark;

    use super::*;

    #[test]
    fn a_copy_counts_only_whole_and_is_replaced_only_until_an_instance_has_started() {
        let (node, original) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let folders = NodeFolders::open(node.path()).unwrap();
        let _lock = folders.lock().unwrap();
        assert!(folders.lock().is_err());
        let place = VolumePlace { slot: "db/0".parse().unwrap(), dir: "volumes".into(), name: "rows".into() };
        let write = |name: &str| {
            fs::write(original.path().join(name), name).unwrap();
            let summary = TreeStamp::measure(original.path()).unwrap();
            [VolumeCopy {
                original: original.path().into(),
                title: "rows".into(),
                summary,
                place: place.clone(),
            }]
        };
        let count_copied = || fs::read_dir(folders.locate_volume(&place)).map_or(0, Iterator::count);

        let outdated = write("a");
        let current = write("b");
        assert!(folders.copy_all(&outdated).is_err());
        assert_eq!((count_copied(), folders.find_copied(&place)), (0, None));
        folders.copy_all(&current).unwrap();
        folders.copy_all(&write("c")).unwrap();
        assert_eq!(count_copied(), 3);

        let holder = OpenFolder::open(&folders.layout.instance_dir(&place.slot)).unwrap();
        let started = DataMark { generation: "1.7".parse().unwrap(), base: None };
        write_mark(&holder, &Mark::new(started, "volumes")).unwrap();
        assert!(folders.copy_all(&write("d")).is_err());
        assert_eq!(count_copied(), 3);
    }
}
