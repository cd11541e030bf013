//! Compares the source of a move with what was sent. The instance cannot wait for that, so it happens afterwards.
//!
//! Before the last pass ends, the marks of its traced files are stored, so that the comparison survives a reboot. The
//! node erases no old folder of a slot that has such a record.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::ensure;
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::beneath::{OpenFolder, show_path, unless_gone};
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::layout::{parse_slot_dir_name, slot_dir_name};
use quorate_host::state_disk::{list_entries, sync_parent};
use quorate_model::ids::SlotId;
use quorate_transport::message::{decode_message, encode_message};
use rustix::fs::{Advice, fadvise, fstat};

use super::WriteTracker;
use super::sender::TrackedFiles;
use crate::blocks::{BlockReader, BlockUse};
use crate::index::{BlockHashes, CopyIndex};
use crate::pace::Pace;
use crate::stamps::{FileStamp, latest_past_time};
use crate::steps::TreeStep;

/// Folders in the data directory, with one record for each move, named `SLOT@TIME`.
const UNCHECKED: &str = "unchecked-moves";
const DAMAGED: &str = "damaged-moves";

type SentFiles = Vec<(FileStamp, BlockHashes)>;

impl TrackedFiles {
    pub(crate) fn record_move(&self, slot: &SlotId, index: &CopyIndex) -> io::Result<()> {
        let leaves = self.traced.keys().map(|leaf| &index.leaves[*leaf]);
        let sent: SentFiles = leaves.filter_map(|leaf| Some((leaf.stamp?, leaf.blocks.clone()))).collect();
        let (seconds, nanoseconds) = latest_past_time();
        let name = format!("{}@{seconds}.{nanoseconds}", slot_dir_name(slot));
        replace_file(
            &self.tracker.make_folder(UNCHECKED)?.join(name),
            &encode_message(&sent),
            Durability::Synced,
        )
    }
}

/// The number of a device may change at a reboot.
fn is_same_file(sent: &FileStamp, found: &FileStamp) -> bool {
    (sent.inode.1, sent.size, sent.changed) == (found.inode.1, found.size, found.changed)
}

impl WriteTracker {
    fn make_folder(&self, name: &str) -> io::Result<PathBuf> {
        let folder = self.data_dir.join(name);
        if !folder.exists() {
            make_folder(&folder, OWNER_ONLY)?;
            sync_parent(&folder)?;
        }
        Ok(folder)
    }

    fn list_moves(&self, kind: &str) -> io::Result<Vec<(SlotId, PathBuf)>> {
        let slot_of = |path: &Path| parse_slot_dir_name(path.file_name()?.to_str()?.split_once('@')?.0);
        let records = list_entries(&self.data_dir.join(kind))?
            .into_iter()
            .filter(|path| path.extension() != Some("new".as_ref()));
        Ok(records.filter_map(|path| Some((slot_of(&path)?, path))).collect())
    }

    /// True if the folders that a slot has left on this node may be its only sound data.
    pub fn must_keep_source(&self, slot: &SlotId) -> bool {
        let is_absent =
            |kind| self.list_moves(kind).is_ok_and(|moves| moves.iter().all(|(moved, _)| moved != slot));
        !(is_absent(UNCHECKED) && is_absent(DAMAGED))
    }

    pub(super) fn forget_damaged_moves(&self) {
        let _else_their_sources_stay = fs::remove_dir_all(self.data_dir.join(DAMAGED));
    }

    /// Compares the moves that ended at least `delay` ago. `find_folders` lists the folders that may hold a slot's
    /// files. A file that has changed since, as after a rollback, is in use again and needs no comparison.
    pub fn compare_moves(
        &self,
        delay: Duration,
        find_folders: impl Fn(&SlotId) -> anyhow::Result<Vec<PathBuf>>,
        is_stopping: impl Fn() -> bool,
    ) -> anyhow::Result<()> {
        let compare = |slot: &SlotId, record: &Path| {
            if record.metadata()?.modified()?.elapsed().is_ok_and(|age| age < delay) {
                return Ok(());
            }
            let sent: SentFiles = decode_message(&fs::read(record)?)?;
            let folders = find_folders(slot)?;
            for folder in &folders {
                let Some(path) = find_difference(folder, &sent, &is_stopping)? else { continue };
                let place = format!("{} during a move, so {slot} may run on damaged data", show_path(&path));
                ensure!(self.distrust(place).is_recorded, "cannot record a missed write");
                let kept = self.make_folder(DAMAGED)?.join(record.file_name().unwrap_or_default());
                return Ok(fs::rename(record, kept)?);
            }
            // If the folder was put aside meanwhile, the search may have missed it.
            if find_folders(slot)? == folders {
                fs::remove_file(record)?;
            }
            Ok(())
        };
        let outcomes: Vec<_> =
            self.list_moves(UNCHECKED)?.iter().map(|(slot, record)| compare(slot, record)).collect();
        outcomes.into_iter().collect()
    }
}

/// Reads as a copy without tracking would, so it shares no mistake with the trace or the map of extents.
fn find_difference(
    folder: &Path,
    sent: &SentFiles,
    is_stopping: &dyn Fn() -> bool,
) -> anyhow::Result<Option<PathBuf>> {
    let Some(root) = unless_gone(OpenFolder::open(folder))? else { return Ok(None) };
    let mut pace = Pace::begin();
    let mut found = None;
    root.visit_tree(|parent, path, stat| {
        let stamp = FileStamp::of_stat(stat);
        let Some((_, marks)) = sent.iter().find(|(sent, _)| is_same_file(sent, &stamp)) else {
            return Ok(());
        };
        let file = parent.open_file(path.file_name().unwrap_or_default())?;
        // ext4 and XFS report reserved space as data once it is cached. The copy has a hole there.
        let mut has_unsent_data = false;
        let read =
            BlockReader::default().send_file(&file, stamp.size, marks, BlockUse::LastPass, &mut |step| {
                ensure!(!is_stopping(), "the node is stopping");
                has_unsent_data |=
                    matches!(step, TreeStep::Bytes(bytes) if bytes.iter().any(|byte| *byte != 0));
                pace.rest();
                Ok(())
            })?;
        let _only_advice = fadvise(&file, 0, None, Advice::DontNeed);
        if (has_unsent_data || read != *marks) && FileStamp::of_stat(&fstat(&file)?) == stamp {
            found = Some(path.to_owned());
        }
        Ok(())
    })?;
    Ok(found)
}
