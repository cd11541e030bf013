//! Receives the next standby copy of one slot: a first one into a draft, and any later one into a journal.

use std::path::Path;
use std::sync::MutexGuard;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use quorate_host::beneath::{OpenFolder, unless_gone};
use quorate_host::file_owners::FileOwners;
use quorate_host::lock::lock;
use quorate_model::room::DiskAmount;
use quorate_model::standby::StandbyRecord;
use rustix::fs::{Stat, fsync};

use crate::crash_points::pass_crash_point;
use crate::emptied::{FileFate, FolderChanges};
use crate::journal::{JOURNAL, JournalIntake};
use crate::manifest::ManifestId;
use crate::protocol::{StandbyAnswer, StatePiece};
use crate::rehash::describe_copy;
use crate::room::{NoRoom, is_fault_of_own_disk, measure_tree};
use crate::salvage::{salvage_draft, trim_draft};
use crate::scrub::{choose_budget, scrub_folder};
use crate::seal::{Seal, compute_seal};
use crate::standby_manifest::{StandbyManifest, remove_unused_manifest};
use crate::standby_record::{
    REFUSAL_FILE, RecordEnd, RecordedCopy, SIDES, old_manifest_name, read_seal, save_seal, seal_name,
};
use crate::standby_store::{StandbyStore, UpdateMemory};
use crate::writer::{PassEnd, write_draft};

/// A copy with a smaller manifest is inspected before each update, and any other once in the interval.
const SMALL_MANIFEST_BYTES: u64 = 128 << 10;
const INSPECTION_INTERVAL: Duration = Duration::from_secs(15 * 60);

/// The right to change a store. What was received and not committed is dropped with it, except for a first copy.
pub struct StandbyUpdate<'a> {
    store: &'a StandbyStore,
    holder: OpenFolder,
    side: usize,
    is_first_copy: bool,
    /// Describes the folder with everything that was received.
    manifest: StandbyManifest,
    /// The seal of the complete copy.
    seal: Option<Seal>,
    journal: Option<JournalIntake>,
    is_received: bool,
    /// What the base of a first copy took before anything was received.
    base_size: Option<DiskAmount>,
    memory: MutexGuard<'a, UpdateMemory>,
}

fn draft_name(side: usize) -> String {
    format!("{}.part", SIDES[side])
}

/// Only for a store without a complete copy.
fn find_draft(holder: &OpenFolder) -> Option<String> {
    let mut names = (0..SIDES.len()).flat_map(|side| [draft_name(side), SIDES[side].to_owned()]);
    names.find(|name| holder.stat_entry(name).is_ok())
}

impl StandbyStore {
    /// True if there is an unfinished first copy.
    pub fn has_draft(&self) -> bool {
        matches!(self.read_recorded(), Ok(None))
            && OpenFolder::open(&self.path()).is_ok_and(|holder| find_draft(&holder).is_some())
    }

    /// Renames an unfinished first copy out of the store. Fails if there is none, or if it is being written.
    pub fn give_draft(&self, to: &OpenFolder, name: &str) -> anyhow::Result<()> {
        let mut memory = self.update_turn.try_lock().ok().context("an update is running")?;
        ensure!(self.read_recorded()?.is_none(), "the copy is complete");
        let holder = OpenFolder::open(&self.path())?;
        let draft = find_draft(&holder).context("there is no draft")?;
        *memory = UpdateMemory::default();
        Ok(holder.rename(&draft, to, name)?)
    }

    /// Waits until no other update runs.
    pub fn begin_update(&self) -> anyhow::Result<StandbyUpdate<'_>> {
        let memory = lock(&self.update_turn);
        let holder = self.open_for_update()?;
        let copy = self.read_recorded()?;
        let mut update = StandbyUpdate {
            store: self,
            holder,
            side: copy.as_ref().map_or(0, |copy| copy.side),
            is_first_copy: copy.is_none(),
            manifest: StandbyManifest::default(),
            seal: None,
            journal: None,
            is_received: false,
            base_size: None,
            memory,
        };
        if let Some(copy) = copy {
            update.remove_leftovers()?;
            update.manifest = copy.open_manifest(&update.holder);
            update.seal = read_seal(&update.holder, copy.side)?;
            if update.seal.is_none() || !update.has_base() || update.memory.distrusts_manifest {
                update.hash_folder()?;
            }
        } else {
            // A record whose folder was taken must not come to name a new, incomplete one.
            self.forget_copy(&update.holder)?;
            update.remove_leftovers()?;
            if update.continue_draft().is_err() {
                update.remove_side(update.side)?;
            }
        }
        update.remove_side(1 - update.side)?;
        Ok(update)
    }
}

impl StandbyUpdate<'_> {
    /// The manifest of what the next pass builds on; empty if there is nothing. Reads all of it from the disk.
    pub fn manifest(&self) -> Bytes {
        self.manifest.read(&self.holder)
    }

    pub fn manifest_id(&self) -> Option<ManifestId> {
        self.manifest.id()
    }

    /// True if the update does not change a complete copy.
    pub fn is_first_copy(&self) -> bool {
        self.is_first_copy
    }

    /// False if everything has to be sent.
    pub fn has_base(&self) -> bool {
        self.manifest.count_bytes() > 0
    }

    /// The size of what a first copy builds on. So much of the draft stays if a pass then runs out of room.
    pub fn measure_base(&mut self) -> anyhow::Result<Option<DiskAmount>> {
        if self.is_first_copy && self.has_base() {
            self.base_size = Some(measure_tree(&self.open_folder()?)?);
        }
        Ok(self.base_size)
    }

    /// True if the draft was cut back to the size of its base. If a second pass runs out of room although the data
    /// should fit, the base itself is in the way.
    fn keep_base(&mut self, error: &anyhow::Error) -> bool {
        let is_full = matches!(error.downcast_ref::<NoRoom>(), Some(NoRoom::OutOfBytes));
        let size = self.base_size.filter(|_| is_full && !self.memory.was_trimmed);
        let draft = self.holder.open_folder(draft_name(self.side)).ok();
        self.memory.was_trimmed =
            draft.zip(size).is_some_and(|(draft, size)| trim_draft(&draft, size).is_ok());
        self.memory.was_trimmed
    }

    /// Renames a folder into the store, so that a first copy needs only the differences from it.
    pub fn adopt(&mut self, holder: &OpenFolder, name: &str) -> anyhow::Result<()> {
        ensure!(self.is_first_copy, "there is a complete copy already");
        self.manifest = StandbyManifest::default();
        self.memory.uncommitted = None;
        self.remove_side(self.side)?;
        holder.rename(name, &self.holder, SIDES[self.side])?;
        fsync(holder)?;
        self.hash_folder()
    }

    /// Makes this a first copy in another folder. The caller puts the complete copy aside before the commit.
    pub fn begin_beside_copy(&mut self) {
        if !self.is_first_copy {
            self.is_first_copy = true;
            self.side = 1 - self.side;
            self.manifest = StandbyManifest::default();
            self.memory.uncommitted = None;
        }
    }

    /// The complete copy that the update changes. It has its old contents until the commit.
    pub fn open_copy(&self) -> anyhow::Result<Option<OpenFolder>> {
        if self.is_first_copy { Ok(None) } else { self.open_folder().map(Some) }
    }

    /// Says what the received update does to the files below `top`. `None` if it changes no complete copy.
    pub fn describe_changes(&self, top: &Path) -> Option<FolderChanges<impl Fn(&Path, &Stat) -> FileFate>> {
        self.journal.as_ref().map(|journal| journal.describe_changes(top))
    }

    /// Looks for damage in the complete copy if that is due, and returns it. The update then repairs it.
    pub fn inspect(&mut self) -> anyhow::Result<Option<anyhow::Error>> {
        let elapsed = self.memory.inspected_at.map(|at| at.elapsed());
        let is_due = self.manifest.count_bytes() < SMALL_MANIFEST_BYTES
            || elapsed.is_none_or(|elapsed| elapsed >= INSPECTION_INTERVAL);
        if self.is_first_copy || !is_due {
            return Ok(None);
        }
        self.memory.inspected_at = Some(Instant::now());
        let Err(damage) = self.check_folder(choose_budget(elapsed)) else { return Ok(None) };
        self.memory.uncommitted = None;
        self.hash_folder()?;
        Ok(Some(damage))
    }

    fn check_folder(&mut self, budget: usize) -> anyhow::Result<()> {
        let folder = self.open_folder()?;
        ensure!(Some(compute_seal(&folder)?) == self.seal, "its files were changed or removed");
        let manifest = self.manifest();
        ensure!(!manifest.is_empty(), "its manifest is damaged");
        self.memory.next_block = scrub_folder(&folder, &manifest, self.memory.next_block, budget)?;
        Ok(())
    }

    /// Replaces the manifest by hashes of what the folder really holds, so that the source compares every block. Call
    /// this before anything is received. The stored seal stays until the commit, so nothing starts on a damaged copy.
    pub fn hash_folder(&mut self) -> anyhow::Result<()> {
        if self.is_first_copy {
            let folder = unless_gone(self.holder.open_folder(SIDES[self.side]))?;
            let whole = folder.as_ref().map(salvage_draft).transpose()?;
            self.manifest = StandbyManifest::of_whole(whole.unwrap_or_default());
            return Ok(());
        }
        self.memory.distrusts_manifest = true;
        let folder = self.open_folder()?;
        let seal = compute_seal(&folder)?;
        self.manifest = match self.recall_manifest(seal) {
            Some(manifest) => manifest,
            None => StandbyManifest::of_whole(describe_copy(&folder)?),
        };
        self.seal = Some(seal);
        self.memory.uncommitted = Some((seal, self.manifest.clone()));
        Ok(())
    }

    fn recall_manifest(&mut self, seal: Seal) -> Option<StandbyManifest> {
        self.memory.uncommitted.take().filter(|(sealed, _)| *sealed == seal).map(|(_, manifest)| manifest)
    }

    /// Builds on what an interrupted first copy has left. Fails if there is nothing.
    fn continue_draft(&mut self) -> anyhow::Result<()> {
        let name = find_draft(&self.holder).context("there is no draft")?;
        if name != SIDES[self.side] {
            self.memory.uncommitted = None;
            self.holder.remove_all(SIDES[self.side])?;
            self.holder.rename(&name, &self.holder, SIDES[self.side])?;
        }
        let seal = compute_seal(&self.open_folder()?)?;
        let Some(manifest) = self.recall_manifest(seal) else { return self.hash_folder() };
        self.manifest = manifest;
        Ok(())
    }

    /// Stores the source's passes. Succeeds only if the source calls them complete, and returns the size of the files.
    /// After a failure, the update can only be dropped.
    pub fn receive(
        &mut self,
        owners: &FileOwners,
        mut next: impl FnMut() -> anyhow::Result<StandbyAnswer>,
    ) -> anyhow::Result<u64> {
        self.is_received = false;
        let mut size = None;
        while let Some(first) = next_piece(&mut next)? {
            let mut received = Ok(());
            let rest =
                std::iter::from_fn(|| next_piece(&mut next).map_err(|error| received = Err(error)).ok()?);
            let pieces = std::iter::once(first).chain(rest).inspect(|piece| {
                if let StatePiece::Total { bytes, .. } = piece {
                    size = Some(*bytes);
                }
            });
            // Half a pass has no manifest.
            let mut manifest = std::mem::take(&mut self.manifest);
            let written = self.write_pass(owners, pieces);
            manifest.follow_pass(received.and(written)?);
            self.manifest = manifest;
        }
        self.is_received = size.is_some();
        size.context("the source sent nothing")
    }

    fn write_pass(
        &mut self,
        owners: &FileOwners,
        pieces: impl Iterator<Item = StatePiece>,
    ) -> anyhow::Result<PassEnd> {
        if self.is_first_copy {
            self.memory.uncommitted = None;
            let written = write_draft(&self.holder, SIDES[self.side], owners, pieces);
            // A pass that has filled the disk must not leave it full.
            if written.as_ref().is_err_and(|error| is_fault_of_own_disk(error) && !self.keep_base(error)) {
                let _removed_by_the_next_pass = self.holder.remove_all(draft_name(self.side));
            }
            return written;
        }
        let mut journal = match self.journal.take() {
            Some(journal) => journal,
            None => JournalIntake::create(&self.holder, self.open_folder()?, owners)?,
        };
        let written = journal.add_pass(pieces).map_err(explain_shortage);
        self.memory.distrusts_manifest |= journal.has_misfit;
        self.journal = Some(journal);
        written
    }

    /// Makes what [`Self::receive`] has stored the copy, and applies it. `check` runs while no start can take the old one.
    pub fn commit(
        &mut self,
        record: StandbyRecord,
        check: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        ensure!(std::mem::take(&mut self.is_received), "no complete copy was received");
        match self.journal.take() {
            Some(journal) => {
                let seal = self.seal.context("the copy has no seal")?;
                journal.finish(&self.holder, seal).map_err(explain_shortage)?;
            }
            None => {
                save_seal(&self.holder, self.side, compute_seal(&self.open_folder()?)?)?;
                self.memory.inspected_at = Some(Instant::now());
            }
        }
        let recorded = self.store.read_recorded()?.and_then(|copy| copy.end.manifest);
        let manifest = self.manifest.save(&self.holder, recorded)?;
        let store = self.store;
        let turn = lock(&store.copy_turn);
        check()?;
        self.open_folder()?;
        let end = RecordEnd { is_pending: !self.is_first_copy, manifest };
        self.memory.uncommitted = None;
        self.is_first_copy = false;
        // Release 0.12 would build on that manifest, although the folder no longer fits it.
        self.holder.remove_all(old_manifest_name(self.side))?;
        store.save_recorded(&self.holder, &RecordedCopy { side: self.side, record, end })?;
        self.memory.distrusts_manifest = false;
        self.memory.was_trimmed = false;
        if end.is_pending {
            store.apply_pending(&self.holder, self.side)?;
        }
        drop(turn);
        self.manifest = StandbyManifest::at_place(manifest);
        self.seal = read_seal(&self.holder, self.side)?;
        Ok(self.holder.remove_all(REFUSAL_FILE)?)
    }

    fn open_folder(&self) -> anyhow::Result<OpenFolder> {
        unless_gone(self.holder.open_folder(SIDES[self.side]))?.context("the copy was taken")
    }

    fn remove_side(&self, side: usize) -> anyhow::Result<()> {
        let mut has_removed = false;
        for name in [old_manifest_name(side), seal_name(side), draft_name(side), SIDES[side].to_owned()] {
            has_removed |= unless_gone(self.holder.stat_entry(&name))?.is_some();
            self.holder.remove_all(name)?;
        }
        // A pending record relies on the absence of the other folder.
        if has_removed {
            fsync(&self.holder)?;
        }
        Ok(())
    }

    /// Removes a journal and a manifest that the record does not need.
    fn remove_leftovers(&self) -> anyhow::Result<()> {
        pass_crash_point()?;
        let end = self.store.read_recorded()?.map(|copy| copy.end).unwrap_or_default();
        if !end.is_pending {
            self.holder.remove_all(JOURNAL)?;
        }
        Ok(remove_unused_manifest(&self.holder, end.manifest)?)
    }
}

impl Drop for StandbyUpdate<'_> {
    fn drop(&mut self) {
        let _repeated_by_the_next_update = self.remove_leftovers();
        // If only the freeze has failed, the next attempt need not hash the draft.
        if self.is_first_copy && self.has_base() && self.store.find_copy().is_none() {
            let seal = self.open_folder().and_then(|folder| compute_seal(&folder)).ok();
            self.memory.uncommitted = seal.zip(Some(std::mem::take(&mut self.manifest)));
        }
    }
}

/// An operator who sees that the data fit on the disk needs to know why their update does not.
fn explain_shortage(error: anyhow::Error) -> anyhow::Error {
    if !error.is::<NoRoom>() {
        return error;
    }
    error.context("the previous copy stays until this node has free space for all the changes since then")
}

/// Returns `None` once the source calls the copy complete.
fn next_piece(
    next: &mut impl FnMut() -> anyhow::Result<StandbyAnswer>,
) -> anyhow::Result<Option<StatePiece>> {
    loop {
        match next()? {
            StandbyAnswer::Piece(piece) => return Ok(Some(piece)),
            StandbyAnswer::Working | StandbyAnswer::FrozenAfter(_) | StandbyAnswer::Number(_) => {}
            StandbyAnswer::Complete => return Ok(None),
            StandbyAnswer::NeedsManifest => bail!("the source does not know the copy's manifest"),
        }
    }
}
