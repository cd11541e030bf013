//! One slot's standby copy on this node's disk.
//!
//! # Safety
//!
//! Half a copy must never count. A first copy counts only once it is complete and synced, when a record names its folder.
//! Each later one is received into a journal, which leaves the folder as it is. Once the journal is complete and synced,
//! a new record commits it and calls it pending. It is then applied, and the record is written once more. After a crash
//! at any point, the folder is either the old copy, or becomes the new one when the journal is applied again.
//!
//! Only a [`HeldCopy`] may be started on or put aside, and there is none while a journal is pending.
//!
//! The copy has a manifest, so that only differences are sent, and a seal. A folder that something else has changed is
//! not started on. It is hashed, and the next update repairs it.

use std::io;
use std::io::ErrorKind::{InvalidData, NotFound};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_host::beneath::OpenFolder;
use quorate_host::data_folder::FoundFolder;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::layout::{DataLayout, STANDBY, parse_slot_dir_name, slot_dir_name};
use quorate_host::local_copy::{copy_folder, discard_folder};
use quorate_host::lock::lock;
use quorate_host::state_disk::{check_state_disk, list_entries, list_state_roots};
use quorate_model::data::{DataFolder, DataMark};
use quorate_model::ids::SlotId;
use quorate_model::standby::StandbyRecord;
use quorate_model::units::Millis;
use rustix::fs::fsync;
use rustix::io::Errno;

use crate::crash_points::pass_crash_point;
use crate::journal::{JOURNAL, apply_journal};
use crate::scrub::{BYTES_PER_START, scrub_folder};
use crate::seal::{Seal, compute_seal};
use crate::standby_manifest::StandbyManifest;
use crate::standby_record::{
    REFUSAL_FILE, RecordedCopy, SIDES, read_seal, remove_records, save_seal, seal_name,
};

/// For so long, [`StandbyStore::recall_record`] may miss what another program has done to the store.
const RECALL_FOR: Duration = Duration::from_secs(10);

/// The slots of which this node has anything as a standby.
pub fn list_stored_slots(layout: &DataLayout) -> Vec<SlotId> {
    // The list only says what to give up. A disk that cannot be read keeps its copies until it can.
    let list_root = |root: PathBuf| list_entries(&root.join(STANDBY)).unwrap_or_default();
    let entries = list_state_roots(layout).into_iter().flat_map(list_root);
    entries.filter_map(|entry| parse_slot_dir_name(entry.file_name()?.to_str()?)).collect()
}

/// The copy of one slot. A process has one such value for each slot. Its locks are taken in the order of the fields.
pub struct StandbyStore {
    slot: SlotId,
    layout: DataLayout,
    /// Held for a whole transfer.
    pub(crate) update_turn: Mutex<UpdateMemory>,
    /// Held while the folder changes or moves. A failover never waits for a transfer from the dead node.
    pub(crate) copy_turn: Mutex<()>,
    /// Held while the record is written. It has the record as it was last recalled.
    record_turn: Mutex<Option<(Instant, Option<StandbyRecord>)>>,
    /// True if the last attempt to apply a journal failed.
    is_stuck: AtomicBool,
}

/// What one update leaves for the next.
#[derive(Default)]
pub(crate) struct UpdateMemory {
    pub(crate) inspected_at: Option<Instant>,
    /// The number of the next block to check for rot.
    pub(crate) next_block: usize,
    pub(crate) distrusts_manifest: bool,
    /// True if the draft has outlived a pass that ran out of room.
    pub(crate) was_trimmed: bool,
    /// A manifest that is not stored yet, and that holds while the folder has this seal.
    pub(crate) uncommitted: Option<(Seal, StandbyManifest)>,
}

/// The complete copy, as it was at one moment.
pub struct StoredCopy<'a> {
    pub record: StandbyRecord,
    /// True if a part of it is still in the journal.
    pub is_pending: bool,
    store: &'a StandbyStore,
    side: usize,
}

/// The complete copy, all of it in its folder. It does not change for as long as this value exists.
pub struct HeldCopy<'a> {
    /// What was stored with it.
    pub record: StandbyRecord,
    store: &'a StandbyStore,
    side: usize,
    _turn: MutexGuard<'a, ()>,
}

impl StandbyStore {
    /// Does not touch the disk.
    pub fn new(layout: &DataLayout, slot: SlotId) -> Self {
        Self {
            slot,
            layout: layout.clone(),
            update_turn: Mutex::default(),
            copy_turn: Mutex::default(),
            record_turn: Mutex::default(),
            is_stuck: AtomicBool::new(false),
        }
    }

    /// The slot's folder. After a change of `state_disk`, it is on the former disk until the next copy.
    pub(crate) fn path(&self) -> PathBuf {
        self.list_paths().next().unwrap_or_else(|| self.path_on_state_disk())
    }

    fn list_paths(&self) -> impl Iterator<Item = PathBuf> {
        let roots = list_state_roots(&self.layout).into_iter();
        let paths = roots.map(|root| root.join(STANDBY).join(slot_dir_name(&self.slot)));
        // A folder that cannot be examined may be the copy, and the attempt to read it names the error.
        paths.filter(|path| path.try_exists().unwrap_or(true))
    }

    fn path_on_state_disk(&self) -> PathBuf {
        self.layout.standby_root().join(slot_dir_name(&self.slot))
    }

    /// The complete copy, for reports. One that cannot be read now is not reported, so no failover counts on it.
    /// Never waits, and never writes.
    pub fn find_copy(&self) -> Option<StoredCopy<'_>> {
        let RecordedCopy { side, record, end } = self.read_recorded().ok()??;
        let is_stuck = end.is_pending && self.is_stuck.load(Ordering::Relaxed);
        (!is_stuck).then_some(StoredCopy { record, is_pending: end.is_pending, store: self, side })
    }

    /// True if a committed update could not be applied. [`Self::read_copy`] tries again.
    pub fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Relaxed)
            && matches!(self.read_recorded(), Ok(Some(copy)) if copy.end.is_pending)
    }

    /// The record of [`Self::find_copy`], mostly without a look at the disk.
    pub fn recall_record(&self) -> Option<StandbyRecord> {
        let mut recalled = lock(&self.record_turn);
        if self.copy_turn.try_lock().is_err() {
            return self.find_copy().map(|copy| copy.record);
        }
        recalled.take_if(|(at, _)| at.elapsed() >= RECALL_FOR);
        recalled.get_or_insert_with(|| (Instant::now(), self.find_copy().map(|copy| copy.record))).1.clone()
    }

    /// The record, for callers that would overwrite or erase a copy that a passing error hides.
    pub fn read_record(&self) -> io::Result<Option<StandbyRecord>> {
        Ok(self.read_recorded()?.map(|copy| copy.record))
    }

    /// The complete copy, to start on or to put aside. Applies a pending journal first, and checks nothing else. Fails
    /// with `InvalidData` if there is a copy that cannot be used. Only the node's own process may call this.
    pub fn read_copy(&self) -> io::Result<Option<HeldCopy<'_>>> {
        let turn = lock(&self.copy_turn);
        let Some(RecordedCopy { side, record, end }) = self.read_recorded()? else { return Ok(None) };
        if end.is_pending {
            self.recover(side).map_err(|error| io::Error::new(InvalidData, format!("{error:#}")))?;
        }
        // The holder may take the folder.
        *lock(&self.record_turn) = None;
        Ok(Some(HeldCopy { record, store: self, side, _turn: turn }))
    }

    pub(crate) fn read_recorded(&self) -> io::Result<Option<RecordedCopy>> {
        match OpenFolder::open(&self.path()).and_then(|holder| RecordedCopy::read(&holder)) {
            Ok(copy) => Ok(Some(copy)),
            Err(error) if error.kind() == NotFound => Ok(None),
            // The folder may be all that is left of the data.
            Err(error) if error.kind() == InvalidData => Err(io::Error::new(
                InvalidData,
                format!(
                    "the record of the standby copy is damaged; to get a new copy, move {} away",
                    self.path().display()
                ),
            )),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn save_recorded(&self, holder: &OpenFolder, copy: &RecordedCopy) -> io::Result<()> {
        let mut recalled = lock(&self.record_turn);
        *recalled = None;
        copy.save(holder)
    }

    fn change_record(&self, change: impl FnOnce(&mut RecordedCopy)) -> io::Result<()> {
        let mut recalled = lock(&self.record_turn);
        *recalled = None;
        let holder = OpenFolder::open(&self.path())?;
        let mut copy = RecordedCopy::read(&holder)?;
        change(&mut copy);
        copy.save(&holder)
    }

    pub(crate) fn forget_copy(&self, holder: &OpenFolder) -> io::Result<()> {
        let mut recalled = lock(&self.record_turn);
        *recalled = None;
        remove_records(holder)
    }

    /// Adds the loss to this record, unless an update has replaced it.
    pub fn save_loss(&self, record: &StandbyRecord, loss: Millis) -> io::Result<()> {
        self.change_record(|copy| {
            if copy.record == *record {
                copy.record.loss = Some(loss);
            }
        })
    }

    /// Finishes an update that was interrupted after its commit. The caller holds `copy_turn`.
    fn recover(&self, side: usize) -> anyhow::Result<()> {
        // The second record may still call the folder whole.
        self.change_record(|_| ()).inspect_err(|_| self.is_stuck.store(true, Ordering::Relaxed))?;
        self.apply_pending(&OpenFolder::open(&self.path())?, side)
    }

    /// The caller holds `copy_turn`.
    pub(crate) fn apply_pending(&self, holder: &OpenFolder, side: usize) -> anyhow::Result<()> {
        let apply = || -> anyhow::Result<()> {
            save_seal(holder, side, apply_journal(holder, &holder.open_folder(SIDES[side])?)?)?;
            self.change_record(|copy| copy.end.is_pending = false)?;
            pass_crash_point()?;
            Ok(holder.remove_all(JOURNAL)?)
        };
        self.is_stuck.store(false, Ordering::Relaxed);
        let applied = apply();
        self.is_stuck.store(applied.is_err(), Ordering::Relaxed);
        applied.context("cannot finish the last update of the standby copy")
    }

    /// Opens the slot's folder on the state disk, with no journal pending.
    pub(crate) fn open_for_update(&self) -> anyhow::Result<OpenFolder> {
        check_state_disk(&self.layout)?;
        let turn = lock(&self.copy_turn);
        if let Some(copy) = self.read_recorded()?.filter(|copy| copy.end.is_pending) {
            match self.recover(copy.side) {
                // The folder is neither the old copy nor the new one, but a first copy can build on it.
                Err(error) if is_damage(&error) => self.forget_copy(&OpenFolder::open(&self.path())?)?,
                recovered => recovered?,
            }
        }
        drop(turn);
        let root = self.layout.standby_root();
        make_folder(&root, OWNER_ONLY).with_context(|| format!("cannot make {}", root.display()))?;
        self.move_to_state_disk()?;
        let path = self.path_on_state_disk();
        let opened = make_folder(&path, OWNER_ONLY).and_then(|()| OpenFolder::open(&path));
        let holder = opened.with_context(|| format!("cannot make {}", path.display()))?;
        if self.find_copy().is_none() {
            fsync(OpenFolder::open(&root)?)?;
        }
        Ok(holder)
    }

    /// Brings the copy from a former state disk to the current one. The old copy counts until the new one is complete.
    fn move_to_state_disk(&self) -> anyhow::Result<()> {
        let name = slot_dir_name(&self.slot);
        let wanted = self.path_on_state_disk();
        for old in self.list_paths().filter(|path| *path != wanted) {
            let root = OpenFolder::open(&self.layout.standby_root())?;
            if !wanted.try_exists()? {
                // A failover may take the old copy meanwhile, so the new one stays hidden until that is ruled out.
                let hidden = format!(".{name}.arriving");
                root.remove_all(&hidden)?;
                let side = self.read_copy()?.map(|copy| copy.side);
                let copied = copy_folder(&OpenFolder::open(&old)?, &root, hidden.as_ref());
                copied.context("cannot move the copy to the state disk")?;
                let copy = self.read_copy()?;
                ensure!(copy.as_ref().map(|copy| copy.side) == side, "the copy was taken");
                root.rename(&hidden, &root, &name)?;
                fsync(&root)?;
            }
            discard_folder(&open_parent(&old)?, name.as_ref())?;
        }
        Ok(())
    }

    /// Erases the copy. The record goes first, so that a half-erased folder is no copy.
    pub fn erase(&self) -> anyhow::Result<()> {
        let mut memory = lock(&self.update_turn);
        *memory = UpdateMemory::default();
        let path = self.path();
        let folder = OpenFolder::open(&path)?;
        let turn = lock(&self.copy_turn);
        self.forget_copy(&folder)?;
        drop(turn);
        Ok(open_parent(&path)?.remove_all(slot_dir_name(&self.slot))?)
    }

    /// True if release 0.12 has kept this copy because the newest data were emptied, and no update has come since.
    pub fn was_refused(&self) -> io::Result<bool> {
        self.path().join(REFUSAL_FILE).try_exists()
    }

    fn describe_folder(&self, side: usize, record: &StandbyRecord) -> FoundFolder {
        let holder = self.path();
        let dir = SIDES[side].to_owned();
        let report = DataFolder {
            slot: self.slot.clone(),
            mark: DataMark { generation: record.generation, base: None },
            is_aside: true,
            path: holder.join(&dir).display().to_string(),
            bytes: Some(record.bytes),
            written_at: Some(record.taken_at),
        };
        FoundFolder { report, holder, dir }
    }
}

/// True if a part of the journal or of the folder is missing or damaged, so that no further attempt can succeed.
fn is_damage(error: &anyhow::Error) -> bool {
    let cause = error.root_cause();
    let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(kind, Some(NotFound | InvalidData)) || cause.downcast_ref::<Errno>() == Some(&Errno::NOENT)
}

fn open_parent(path: &Path) -> io::Result<OpenFolder> {
    OpenFolder::open(path.parent().unwrap_or(path))
}

impl StoredCopy<'_> {
    /// Where the copy lies, for reports.
    pub fn to_found_folder(&self) -> FoundFolder {
        self.store.describe_folder(self.side, &self.record)
    }
}

impl HeldCopy<'_> {
    /// The copy as a folder that can be moved into place or aside.
    pub fn to_found_folder(&self) -> FoundFolder {
        self.store.describe_folder(self.side, &self.record)
    }

    /// Fails if something else than a pass has changed the copy, so that it is no longer what the source sent.
    pub fn check_unchanged(&self) -> anyhow::Result<()> {
        let path = self.store.path();
        let folder = OpenFolder::open(&path)?;
        let seal = path.join(seal_name(self.side));
        let refusal = format!(
            "files in the standby copy {} were changed or removed since it was made; choose other data with `quorate \
             state {}`, or remove {} to start on this copy as it is",
            path.join(SIDES[self.side]).display(),
            self.store.slot,
            seal.display()
        );
        let copy = folder.open_folder(SIDES[self.side])?;
        if let Some(sealed) = read_seal(&folder, self.side)? {
            ensure!(compute_seal(&copy)? == sealed, "{refusal}");
        }
        if seal.try_exists()? {
            let manifest = RecordedCopy::read(&folder)?.open_manifest(&folder).read(&folder);
            scrub_folder(&copy, &manifest, 0, BYTES_PER_START).context(refusal)?;
        }
        Ok(())
    }
}
