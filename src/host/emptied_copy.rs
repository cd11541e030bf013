//! The folders in which a standby keeps what an update of its copy is about to remove. They lie among the folders that
//! were put aside. One with only some volumes is a [partial copy](crate::partial_copy).
//!
//! Files that the update drops are linked, so they need no further room. Until the update is committed they are shared
//! with the standby copy. If it never is, that copy still has everything, and the folder is discarded.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quorate_model::data::DataMark;
use quorate_model::emptied::EmptiedSizes;
use quorate_model::ids::{SlotId, Token};
use quorate_model::standby::StandbyRecord;
use rustix::fs::{FileType, Stat, fstatvfs, syncfs};
use serde::{Deserialize, Serialize};

use crate::beneath::{OpenFolder, file_type};
use crate::data_folder::list_aside;
use crate::data_mark::{Mark, write_mark};
use crate::file_modes::OWNER_ONLY;
use crate::layout::{DataLayout, LeftData};
use crate::local_copy::{EntryCopy, copy_chosen};
use crate::partial_copy::{PARTIAL_FILE, PartialNote, read_json_note, write_json_note};
use crate::state_disk::{choose_aside_path, choose_root_beside, sync_parent};

const NOTE_FILE: &str = ".quorate-emptied";
const DATA_DIR: &str = "emptied";
/// A folder that is being made or erased lies beside the standby copy, so what a crash leaves is erased with that.
const DRAFT: &str = "emptied.part";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EmptiedNote {
    pub generation: Token,
    /// The standby copy from which the files were taken.
    pub source: StandbyRecord,
    pub sizes: EmptiedSizes,
    /// True if larger copies of the same volumes were kept before.
    pub is_routine: bool,
}

/// The folder of a deleted service may have a file of this name too, which the service wrote.
fn read_note(holder: &Path) -> Option<EmptiedNote> {
    let folder = OpenFolder::open(holder).ok()?;
    folder.stat_entry(NOTE_FILE).ok().filter(|stat| crate::data_folder::is_administrator(stat.st_uid))?;
    read_json_note(&folder, NOTE_FILE).ok()?
}

/// True for a folder that should be erased before all others when room is needed.
pub fn is_routine_copy(holder: &Path) -> bool {
    read_note(holder).is_some_and(|note| note.is_routine)
}

/// The copies of one slot's emptied data.
pub struct EmptiedCopies<'a> {
    pub layout: &'a DataLayout,
    pub slot: &'a SlotId,
    /// The folder that holds the slot's standby copy.
    pub standby: PathBuf,
}

impl EmptiedCopies<'_> {
    /// From the oldest on. A folder that cannot be read is left out, and so is never erased as surplus.
    pub fn list(&self) -> Vec<(PathBuf, EmptiedNote)> {
        let own = list_aside(self.layout).0.into_iter().filter(|(_, left)| left.slot == *self.slot);
        let mut found = Vec::from_iter(own.filter_map(|(path, _)| read_note(&path).map(|note| (path, note))));
        found.sort_by_key(|(_, note)| note.generation);
        found
    }

    /// The folder loses its name first, so a start gets either all of it or nothing.
    pub fn discard(&self, holder: &Path) -> anyhow::Result<()> {
        let standby = OpenFolder::open(&self.standby)?;
        standby.remove_all(DRAFT)?;
        std::fs::rename(holder, self.standby.join(DRAFT))?;
        sync_parent(holder)?;
        Ok(standby.remove_all(DRAFT)?)
    }

    /// Discards what was taken from this standby copy for an update that was never committed.
    pub fn discard_unused(&self, held: &StandbyRecord) -> anyhow::Result<()> {
        for (holder, note) in self.list() {
            if note.source.boot == held.boot && note.source.asked_at == held.asked_at {
                self.discard(&holder)?;
            }
        }
        Ok(())
    }

    /// Collects the entries of `old` for which `find_volume` names a volume, and returns their sizes.
    pub fn write_draft(
        &self,
        old: &OpenFolder,
        find_volume: impl Fn(&Path) -> Option<String>,
        is_dropped: impl Fn(&Path) -> bool,
    ) -> anyhow::Result<EmptiedSizes> {
        let standby = OpenFolder::open(&self.standby)?;
        standby.remove_all(DRAFT)?;
        let data = standby.create_folder(DRAFT, OWNER_ONLY)?.create_folder(DATA_DIR, OWNER_ONLY)?;
        let disk = fstatvfs(&standby)?;
        let mut room = disk.f_bavail.saturating_mul(disk.f_frsize) / 2;
        let mut sizes = EmptiedSizes::new();
        let copied = copy_chosen(old, &data, |path: &Path, stat: &Stat| {
            let Some(volume) = find_volume(path) else { return EntryCopy::Skip };
            let is_file = file_type(stat) == FileType::RegularFile;
            let bytes = if is_file { stat.st_size.cast_unsigned() } else { 0 };
            let size = sizes.entry(volume).or_default();
            *size = size.saturating_add(bytes);
            // A file that lives on under another name may change. If its copy does not fit, the link follows those
            // changes, which is better than a standby that stops copying.
            if (is_file && stat.st_nlink == 1 && is_dropped(path)) || bytes > room {
                return EntryCopy::Link;
            }
            room -= bytes;
            EntryCopy::Copy
        });
        if copied.is_err() {
            standby.remove_all(DRAFT)?;
        }
        copied.map(|()| sizes)
    }

    /// Puts the draft aside. `volumes` is empty if it has the whole state folder.
    pub fn publish(&self, note: &EmptiedNote, volumes: &BTreeSet<String>) -> anyhow::Result<()> {
        let path = self.standby.join(DRAFT);
        let draft = OpenFolder::open(&path)?;
        let successor = note.source.generation;
        if !volumes.is_empty() {
            let partial = PartialNote { volumes: volumes.clone(), successor, is_erased: false };
            write_json_note(&draft, PARTIAL_FILE, &partial)?;
        }
        write_json_note(&draft, NOTE_FILE, note)?;
        write_mark(&draft, &Mark::new(DataMark { generation: note.generation, base: None }, DATA_DIR))?;
        syncfs(&draft)?;
        // A purge selects folders by the token in the name, so that one is of the service's lifetime.
        let left = LeftData { slot: self.slot.clone(), token: successor.preceding(), superseded: true };
        let holder = choose_aside_path(&choose_root_beside(self.layout, &self.standby)?, left)?;
        std::fs::rename(&path, &holder)?;
        sync_parent(&holder)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use quorate_model::data::DataSource;
    use quorate_model::effect::PrepareData;
    use quorate_model::units::{BootMs, WallMs};

    use super::*;
    use crate::instance_folder::InstanceOwner;
    use crate::slot_folders::SlotFolders;

    #[test]
    fn an_emptied_volume_is_kept_by_links_and_returns_beside_the_current_other_volumes() {
        let root = tempfile::tempdir().unwrap();
        let layout = DataLayout::new(root.path().canonicalize().unwrap());
        let slot: SlotId = "db/0".parse().unwrap();
        let [first, kept, next] = ["1.5", "0.7", "1.9"].map(|text| text.parse::<Token>().unwrap());
        let order = |generation, source| PrepareData {
            slot: slot.clone(),
            generation,
            dir: "data".to_owned(),
            source,
        };
        let folders = SlotFolders::open(&layout, &slot, "data", InstanceOwner::Node).unwrap();
        folders.prepare(&order(first, DataSource::Empty), None).unwrap();
        let place = layout.instance_dir(&slot).join("data");
        let copies =
            EmptiedCopies { layout: &layout, slot: &slot, standby: layout.standby_root().join("db.0") };
        let old = copies.standby.join("a");
        let write = |path: PathBuf, text: &str| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let files = ["rows/table", "rows/moved", "files/photo"];
        for file in files {
            write(old.join(file), "old");
        }
        write(place.join("files/photo"), "new");
        let source = StandbyRecord {
            generation: first,
            epoch: first.epoch,
            boot: quorate_model::ids::BootId::default(),
            asked_at: BootMs(1),
            taken_at: WallMs(1),
            bytes: 9,
            loss: None,
        };
        let keep = || {
            let find_volume = |path: &Path| path.starts_with("rows").then(|| "rows".to_owned());
            let folder = OpenFolder::open(&old).unwrap();
            let sizes = copies.write_draft(&folder, find_volume, |path| path.ends_with("table")).unwrap();
            assert_eq!(sizes["rows"], 6);
            let note = EmptiedNote { generation: kept, source: source.clone(), sizes, is_routine: false };
            copies.publish(&note, &["rows".to_owned()].into()).unwrap();
        };
        keep();
        copies.discard_unused(&source).unwrap();
        assert!(copies.list().is_empty());
        keep();
        copies.discard_unused(&StandbyRecord { asked_at: BootMs(2), ..source.clone() }).unwrap();
        assert_eq!(files.map(|file| old.join(file).metadata().unwrap().nlink()), [2, 1, 1]);

        let back = order(next, DataSource::Generation(kept));
        assert!(folders.prepare(&back, None).is_err(), "it is not taken for the whole folder");
        folders.take_volumes_back(&back, Some(first)).unwrap();
        assert_eq!(files.map(|file| fs::read_to_string(place.join(file)).unwrap()), ["old", "old", "new"]);
    }
}
