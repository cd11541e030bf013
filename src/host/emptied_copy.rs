//! The folders in which a standby keeps what an update of its copy is about to remove. They lie among the folders that
//! were put aside. One with only some volumes is a [partial copy](crate::partial_copy).
//!
//! Such a folder has copies of the files, because the update may overwrite any of them in place. Release 0.13 made hard
//! links instead, so each of its folders is checked before it is trusted.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use quorate_model::data::DataMark;
use quorate_model::emptied::EmptiedSizes;
use quorate_model::ids::{SlotId, Token};
use quorate_model::room::DiskAmount;
use quorate_model::standby::StandbyRecord;
use rustix::fs::{FileType, fsync, syncfs};
use serde::{Deserialize, Serialize};

use crate::beneath::{OpenFolder, file_type, unless_gone};
use crate::data_folder::list_aside;
use crate::data_mark::{Mark, write_mark};
use crate::file_modes::OWNER_ONLY;
use crate::layout::{DataLayout, LeftData};
use crate::local_copy::copy_chosen;
use crate::lock::lock;
use crate::partial_copy::{PARTIAL_FILE, PartialNote, read_json_note, write_json_note};
use crate::state_disk::{choose_aside_path, choose_root_beside, sync_parent};

const NOTE_FILE: &str = ".quorate-emptied";
const DATA_DIR: &str = "emptied";
/// A folder that is being made or erased lies beside the standby copy, so what a crash leaves is erased with that.
const DRAFT: &str = "emptied.part";
/// The name of a saved copy that is no longer offered, because it may have files of different moments.
pub const MIXED: &str = "possibly-mixed-files";
/// A file may be so many seconds younger than its copy, because the copy's time is from before the freeze and from
/// another host's clock.
const TIME_ALLOWANCE: i64 = 60;

/// Held while a folder of release 0.13 is checked.
static TURN: Mutex<()> = Mutex::new(());

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EmptiedNote {
    pub generation: Token,
    /// The standby copy from which the files were taken.
    pub source: StandbyRecord,
    pub sizes: EmptiedSizes,
    /// True if larger copies of the same volumes were kept before.
    pub is_routine: bool,
    /// False until a folder of release 0.13 has been checked.
    #[serde(default)]
    pub is_checked: bool,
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

/// Stops offering those copies of release 0.13 that an update may have written to, or still could. The caller has applied
/// the journal of the slot's standby copy, since the files that it removes are shared until then.
pub fn withdraw_mixed_copies(layout: &DataLayout, slot: &SlotId) -> anyhow::Result<()> {
    let _turn = lock(&TURN);
    for (path, note) in list_copies(layout, slot).into_iter().filter(|(_, note)| !note.is_checked) {
        let holder = OpenFolder::open(&path)?;
        let Some(data) = unless_gone(holder.open_folder(DATA_DIR))? else { continue };
        // A folder that cannot be read through is not whole either.
        if is_unmixed(&data, &note).unwrap_or(false) {
            write_json_note(&holder, NOTE_FILE, &EmptiedNote { is_checked: true, ..note })?;
        } else {
            holder.rename(DATA_DIR, &holder, MIXED)?;
            fsync(&holder)?;
            tracing::warn!(
                %slot,
                "the saved copy {} of emptied data is no longer offered, because later writes may have changed it; \
                 its files are in {}",
                note.generation,
                path.join(MIXED).display()
            );
        }
    }
    Ok(())
}

/// False if a file has a name in another folder, or if sizes or times show a write since the copy was saved.
fn is_unmixed(data: &OpenFolder, note: &EmptiedNote) -> anyhow::Result<bool> {
    let latest = i64::try_from(note.source.taken_at.0 / 1_000)? + TIME_ALLOWANCE;
    let mut unseen_names = HashMap::new();
    let mut bytes = 0_u64;
    let mut has_later_write = false;
    data.visit_tree(|_, _, stat| {
        if file_type(stat) == FileType::RegularFile {
            bytes = bytes.saturating_add(stat.st_size.cast_unsigned());
            // A time that was in the future when the file was last touched does not come from a write.
            has_later_write |= stat.st_mtime > latest && stat.st_mtime <= stat.st_ctime + TIME_ALLOWANCE;
            if stat.st_nlink > 1 {
                *unseen_names.entry(stat.st_ino).or_insert(i128::from(stat.st_nlink)) -= 1;
            }
        }
        Ok(())
    })?;
    let saved_bytes = note.sizes.values().fold(0_u64, |sum, size| sum.saturating_add(*size));
    Ok(!has_later_write && bytes == saved_bytes && unseen_names.values().all(|count| *count == 0))
}

/// From the oldest on. A folder that cannot be read is left out, and so is never erased as surplus.
fn list_copies(layout: &DataLayout, slot: &SlotId) -> Vec<(PathBuf, EmptiedNote)> {
    let own = list_aside(layout).0.into_iter().filter(|(_, left)| left.slot == *slot);
    let mut found = Vec::from_iter(own.filter_map(|(path, _)| read_note(&path).map(|note| (path, note))));
    found.retain(|(path, _)| !path.join(MIXED).exists());
    found.sort_by_key(|(_, note)| note.generation);
    found
}

/// The size of each volume that `find_volume` names in `old`, and the room that a copy of them all takes.
pub fn measure_volumes(
    old: &OpenFolder,
    find_volume: impl Fn(&Path) -> Option<String>,
) -> anyhow::Result<(EmptiedSizes, DiskAmount)> {
    let mut sizes = EmptiedSizes::new();
    let mut needed = DiskAmount::default();
    let mut linked = HashSet::new();
    old.visit_branches(|_, path, stat| {
        let Some(volume) = find_volume(path) else { return Ok(false) };
        let size = sizes.entry(volume).or_default();
        let is_file = file_type(stat) == FileType::RegularFile;
        if is_file {
            *size = size.saturating_add(stat.st_size.cast_unsigned());
        }
        if !is_file || stat.st_nlink == 1 || linked.insert(stat.st_ino) {
            let bytes = stat.st_blocks.cast_unsigned().saturating_mul(512);
            needed = needed.plus(DiskAmount { bytes, inodes: 1 });
        }
        Ok(true)
    })?;
    Ok((sizes, needed))
}

/// The copies of one slot's emptied data.
pub struct EmptiedCopies<'a> {
    pub layout: &'a DataLayout,
    pub slot: &'a SlotId,
    /// The folder that holds the slot's standby copy.
    pub standby: PathBuf,
}

impl EmptiedCopies<'_> {
    /// From the oldest on.
    pub fn list(&self) -> Vec<(PathBuf, EmptiedNote)> {
        list_copies(self.layout, self.slot)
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

    /// Copies the chosen entries of `old`. The caller has booked the room.
    pub fn write_draft(&self, old: &OpenFolder, is_chosen: impl Fn(&Path) -> bool) -> anyhow::Result<()> {
        let draft = OpenFolder::open(&self.standby)?.create_folder(DRAFT, OWNER_ONLY)?;
        copy_chosen(old, &draft.create_folder(DATA_DIR, OWNER_ONLY)?, is_chosen)
    }

    /// Frees the room of a draft that was not put aside.
    pub fn discard_draft(&self) -> anyhow::Result<()> {
        Ok(OpenFolder::open(&self.standby)?.remove_all(DRAFT)?)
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
    use std::time::{Duration, SystemTime, UNIX_EPOCH};

    use quorate_model::data::DataSource;
    use quorate_model::effect::PrepareData;
    use quorate_model::units::{BootMs, WallMs};

    use super::*;
    use crate::data_folder::list_slot_folders;
    use crate::instance_folder::InstanceOwner;
    use crate::slot_folders::SlotFolders;

    /// Takes a file of the saved copy, and the folder of the standby.
    type LaterChange = fn(&Path, &Path);

    fn write(path: PathBuf, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn set_time(path: &Path, time: SystemTime) {
        fs::File::open(path).unwrap().set_modified(time).unwrap();
    }

    /// The note of a standby copy that was made 1,000 seconds into 1970.
    fn build_note(sizes: EmptiedSizes, is_checked: bool) -> EmptiedNote {
        let generation: Token = "1.5".parse().unwrap();
        let source = StandbyRecord {
            generation,
            epoch: generation.epoch,
            boot: quorate_model::ids::BootId::default(),
            asked_at: BootMs(1),
            taken_at: WallMs(1_000_000),
            bytes: 9,
            loss: None,
            number: 0,
        };
        EmptiedNote { generation: "0.7".parse().unwrap(), source, sizes, is_routine: false, is_checked }
    }

    #[test]
    fn a_copy_of_an_earlier_release_is_offered_only_if_nothing_has_written_to_it_or_still_could() {
        let cases: [(LaterChange, bool); 5] = [
            (|_, _| (), true),
            (|table, _| set_time(table, SystemTime::now() + Duration::from_secs(86_400)), true),
            (|table, standby| fs::hard_link(table, standby.join("table")).unwrap(), false),
            (|table, _| fs::write(table, "new").unwrap(), false),
            (
                |table, _| {
                    fs::write(table, "longer").unwrap();
                    set_time(table, UNIX_EPOCH);
                },
                false,
            ),
        ];
        for (number, (change, is_offered)) in cases.into_iter().enumerate() {
            let root = tempfile::tempdir().unwrap();
            let layout = DataLayout::new(root.path().canonicalize().unwrap());
            let slot: SlotId = "db/0".parse().unwrap();
            let copies =
                EmptiedCopies { layout: &layout, slot: &slot, standby: layout.standby_root().join("db.0") };
            let old = copies.standby.join("a");
            write(old.join("table"), "old");
            set_time(&old.join("table"), UNIX_EPOCH + Duration::from_secs(1_001));
            fs::hard_link(old.join("table"), old.join("second-name")).unwrap();
            let folder = OpenFolder::open(&old).unwrap();
            let (sizes, _) = measure_volumes(&folder, |_| Some(String::new())).unwrap();
            copies.write_draft(&folder, |_| true).unwrap();
            copies.publish(&build_note(sizes, false), &BTreeSet::new()).unwrap();
            let holder = copies.list().remove(0).0;
            change(&holder.join(DATA_DIR).join("table"), &copies.standby);
            withdraw_mixed_copies(&layout, &slot).unwrap();
            assert_eq!(list_slot_folders(&layout, &slot, "data").len(), usize::from(is_offered), "{number}");
            assert_eq!(holder.join(MIXED).join("table").exists(), !is_offered, "{number}");
        }
    }

    #[test]
    fn an_emptied_volume_keeps_its_bytes_and_returns_beside_the_current_other_volumes() {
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
        let files = ["rows/table", "rows/moved", "files/photo"];
        for file in files {
            write(old.join(file), "old");
        }
        write(place.join("files/photo"), "new");
        let source = build_note(EmptiedSizes::new(), true).source;
        let keep = || {
            let find_volume = |path: &Path| path.starts_with("rows").then(|| "rows".to_owned());
            let folder = OpenFolder::open(&old).unwrap();
            let (sizes, needed) = measure_volumes(&folder, find_volume).unwrap();
            assert_eq!((sizes["rows"], needed.inodes), (6, 3));
            copies.write_draft(&folder, |path| find_volume(path).is_some()).unwrap();
            copies.publish(&build_note(sizes, true), &["rows".to_owned()].into()).unwrap();
        };
        keep();
        copies.discard_unused(&source).unwrap();
        assert!(copies.list().is_empty());
        keep();
        copies.discard_unused(&StandbyRecord { asked_at: BootMs(2), ..source.clone() }).unwrap();
        for file in files {
            write(old.join(file), "written in place");
        }

        let back = order(next, DataSource::Generation(kept));
        assert!(folders.prepare(&back, None).is_err(), "it is not taken for the whole folder");
        folders.take_volumes_back(&back, Some(first)).unwrap();
        assert_eq!(files.map(|file| fs::read_to_string(place.join(file)).unwrap()), ["old", "old", "new"]);
    }
}
