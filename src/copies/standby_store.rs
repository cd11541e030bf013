//! One slot's standby copy on this node's disk.
//!
//! # Safety
//!
//! Half a copy must never count. So there are two folders, `a` and `b`, and a record that names one of them as the copy.
//! Passes change only the other one, the spare. Once the spare is complete and synced, renaming a new record into place
//! swaps the two roles. After a crash or a full disk at any point, the record names a complete folder.
//!
//! Each folder has a manifest, so that only differences are sent. It is removed before the folder changes and written
//! afterwards, so it never describes other contents.

use std::io::ErrorKind::{InvalidData, NotFound};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};

use anyhow::{Context, bail};
use bytes::Bytes;
use quorate_host::beneath::OpenFolder;
use quorate_host::data_folder::FoundFolder;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::file_owners::FileOwners;
use quorate_host::layout::{DataLayout, parse_slot_dir_name, slot_dir_name};
use quorate_model::data::{DataFolder, DataMark};
use quorate_model::ids::SlotId;
use quorate_model::standby::StandbyRecord;
use quorate_transport::message::{decode_message, encode_message};
use rustix::fs::fsync;
use sha2::{Digest as _, Sha256};

use crate::protocol::{StandbyAnswer, StatePiece};
use crate::reader::{PassOptions, StateReader};
use crate::writer::write_pass;

const SIDES: [&str; 2] = ["a", "b"];
const RECORD_FILE: &str = "record";

/// The slots of which this node has anything as a standby.
pub fn list_stored_slots(layout: &DataLayout) -> Vec<SlotId> {
    let entries = std::fs::read_dir(layout.standby_root()).into_iter().flatten().flatten();
    entries.filter_map(|entry| parse_slot_dir_name(entry.file_name().to_str()?)).collect()
}

/// The folders of one slot. A process has one such value for each slot.
pub struct StandbyStore {
    slot: SlotId,
    root: PathBuf,
    /// Held briefly, so that a failover never waits for a transfer from the dead node.
    copy_turn: Mutex<()>,
    /// Held for a whole transfer, and taken before `copy_turn`.
    spare_turn: Mutex<()>,
}

/// The complete copy. It keeps that role for as long as this value exists.
pub struct HeldCopy<'a> {
    /// What was stored with it.
    pub record: StandbyRecord,
    store: &'a StandbyStore,
    side: usize,
    _turn: MutexGuard<'a, ()>,
}

/// The folder that the next copy is written to.
pub struct SpareFolder<'a> {
    store: &'a StandbyStore,
    folder: OpenFolder,
    side: usize,
    _turn: MutexGuard<'a, ()>,
}

/// The locks protect only files, which are consistent at every moment.
fn take_turn(turn: &Mutex<()>) -> MutexGuard<'_, ()> {
    turn.lock().unwrap_or_else(PoisonError::into_inner)
}

impl StandbyStore {
    /// Does not touch the disk.
    pub fn new(layout: &DataLayout, slot: SlotId) -> Self {
        Self { slot, root: layout.standby_root(), copy_turn: Mutex::default(), spare_turn: Mutex::default() }
    }

    fn path(&self) -> PathBuf {
        self.root.join(slot_dir_name(&self.slot))
    }

    /// The complete copy, if there is one that can be read now.
    pub fn find_copy(&self) -> Option<HeldCopy<'_>> {
        self.read_copy().ok()?
    }

    /// The complete copy, for callers that would overwrite or erase one that a passing error hides.
    pub fn read_copy(&self) -> io::Result<Option<HeldCopy<'_>>> {
        let turn = take_turn(&self.copy_turn);
        match self.read_record() {
            Ok((side, record)) => Ok(Some(HeldCopy { record, store: self, side, _turn: turn })),
            Err(error) if matches!(error.kind(), NotFound | InvalidData) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn read_record(&self) -> io::Result<(usize, StandbyRecord)> {
        let folder = OpenFolder::open(&self.path())?;
        let (side, record): (usize, _) =
            decode_message(&read_checked(&folder, RECORD_FILE)?).or(Err(InvalidData))?;
        folder.open_folder(SIDES.get(side).ok_or(InvalidData)?)?;
        Ok((side, record))
    }

    /// Waits until no transfer uses the spare folder.
    pub fn open_spare(&self) -> anyhow::Result<SpareFolder<'_>> {
        let turn = take_turn(&self.spare_turn);
        let path = self.path();
        let made = make_folder(&self.root, OWNER_ONLY).and_then(|()| make_folder(&path, OWNER_ONLY));
        let folder = made
            .and_then(|()| OpenFolder::open(&path))
            .with_context(|| format!("cannot make {}", path.display()))?;
        let side = match self.read_copy()? {
            Some(copy) => 1 - copy.side,
            None => {
                // A record whose folder was taken must not come to name a new, incomplete one.
                folder.remove_all(RECORD_FILE)?;
                fsync(&folder)?;
                fsync(OpenFolder::open(&self.root)?)?;
                usize::from(read_manifest(&folder, 1).is_some())
            }
        };
        Ok(SpareFolder { store: self, folder, side, _turn: turn })
    }

    /// Erases both folders. The record goes first, so that a half-erased folder is no copy.
    pub fn erase(&self) -> anyhow::Result<()> {
        let _spare = take_turn(&self.spare_turn);
        let folder = OpenFolder::open(&self.path())?;
        let copy = take_turn(&self.copy_turn);
        for name in [RECORD_FILE, &manifest_name(0), &manifest_name(1)] {
            folder.remove_all(name)?;
        }
        drop(copy);
        fsync(&folder)?;
        Ok(OpenFolder::open(&self.root)?.remove_all(slot_dir_name(&self.slot))?)
    }
}

impl HeldCopy<'_> {
    /// The copy as a folder that can be moved into place or aside.
    pub fn to_found_folder(&self) -> FoundFolder {
        let holder = self.store.path();
        let dir = SIDES[self.side].to_owned();
        let report = DataFolder {
            slot: self.store.slot.clone(),
            mark: DataMark { generation: self.record.generation, base: None },
            is_aside: true,
            path: holder.join(&dir).display().to_string(),
            bytes: Some(self.record.bytes),
            written_at: Some(self.record.taken_at),
        };
        FoundFolder { report, holder, dir }
    }

    /// Stores a change of the record.
    pub fn save_record(&self) -> anyhow::Result<()> {
        let folder = OpenFolder::open(&self.store.path())?;
        write_checked(&folder, RECORD_FILE, &encode_message(&(self.side, &self.record)))
    }
}

impl SpareFolder<'_> {
    /// The manifest of what the folder holds; empty if it holds nothing usable.
    pub fn manifest(&self) -> Bytes {
        read_manifest(&self.folder, self.side).unwrap_or_default()
    }

    /// Fills a missing or damaged spare from the complete copy, so that the whole folder crosses the network only once.
    pub fn fill_from_copy(&self, reader: &StateReader<'_>) -> anyhow::Result<()> {
        let other = 1 - self.side;
        let is_needed = self.manifest().is_empty();
        let Some(manifest) = is_needed.then(|| read_manifest(&self.folder, other)).flatten() else {
            return Ok(());
        };
        let source = self.folder.open_folder(SIDES[other])?;
        self.forget_manifest()?;
        self.folder.remove_all(SIDES[self.side])?;
        let (pieces, received) = mpsc::sync_channel(8);
        let written = std::thread::scope(|scope| {
            scope.spawn(move || {
                reader.send_folder(Some(&source), PassOptions::default(), |piece| Ok(pieces.send(piece)?))
            });
            write_pass(&self.folder, SIDES[self.side], reader.owners, received.into_iter())
        });
        written.inspect_err(|_| self.discard_draft())?;
        // If a failover has taken the copy meanwhile, an instance may have written to it.
        self.folder.open_folder(SIDES[other]).context("the copy was taken")?;
        write_checked(&self.folder, &manifest_name(self.side), &manifest)
    }

    /// Writes the source's passes. Succeeds only if the source calls them complete, and returns the size of the files.
    pub fn receive(
        &self,
        owners: &FileOwners,
        mut next: impl FnMut() -> anyhow::Result<StandbyAnswer>,
    ) -> anyhow::Result<u64> {
        let mut size = None;
        loop {
            match next()? {
                StandbyAnswer::Working => {}
                StandbyAnswer::Complete => return size.context("the source sent nothing"),
                StandbyAnswer::Piece(first) => {
                    size = Some(
                        self.receive_pass(owners, first, &mut next).inspect_err(|_| self.discard_draft())?,
                    );
                }
            }
        }
    }

    fn receive_pass(
        &self,
        owners: &FileOwners,
        first: StatePiece,
        next: &mut impl FnMut() -> anyhow::Result<StandbyAnswer>,
    ) -> anyhow::Result<u64> {
        self.forget_manifest()?;
        let mut size = 0;
        let mut received = Ok(());
        let rest = std::iter::from_fn(|| next_piece(next).map_err(|error| received = Err(error)).ok());
        let pieces = std::iter::once(first).chain(rest).inspect(|piece| {
            if let StatePiece::Total { bytes, .. } = piece {
                size = *bytes;
            }
        });
        let written = write_pass(&self.folder, SIDES[self.side], owners, pieces);
        write_checked(&self.folder, &manifest_name(self.side), &received.and(written)?.manifest)?;
        Ok(size)
    }

    /// Makes the spare the copy, after [`Self::receive`] has succeeded. `check` runs while no start can take the old copy.
    pub fn commit(
        &mut self,
        record: StandbyRecord,
        check: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let turn = take_turn(&self.store.copy_turn);
        check()?;
        HeldCopy { record, store: self.store, side: self.side, _turn: turn }.save_record()?;
        self.side = 1 - self.side;
        Ok(())
    }

    /// Gives the spare to a migration, which then needs only the changes. Returns its manifest, or none if it has none.
    pub fn move_to(self, folder: &OpenFolder, name: &str) -> anyhow::Result<Bytes> {
        let manifest = self.manifest();
        if !manifest.is_empty() {
            self.forget_manifest()?;
            self.folder.rename(SIDES[self.side], folder, name)?;
        }
        Ok(manifest)
    }

    fn forget_manifest(&self) -> anyhow::Result<()> {
        self.folder.remove_all(manifest_name(self.side))?;
        Ok(fsync(&self.folder)?)
    }

    /// A pass that has filled the disk must not leave it full.
    fn discard_draft(&self) {
        let _removed_by_the_next_pass = self.folder.remove_all(format!("{}.part", SIDES[self.side]));
    }
}

fn next_piece(next: &mut impl FnMut() -> anyhow::Result<StandbyAnswer>) -> anyhow::Result<StatePiece> {
    loop {
        match next()? {
            StandbyAnswer::Piece(piece) => return Ok(piece),
            StandbyAnswer::Working => {}
            StandbyAnswer::Complete => bail!("the copy ended in the middle of a pass"),
        }
    }
}

fn manifest_name(side: usize) -> String {
    format!("{}.manifest", SIDES[side])
}

fn read_manifest(folder: &OpenFolder, side: usize) -> Option<Bytes> {
    folder.open_folder(SIDES[side]).ok()?;
    read_checked(folder, &manifest_name(side)).ok().filter(|manifest| !manifest.is_empty())
}

/// Reads a file that [`write_checked`] wrote.
fn read_checked(folder: &OpenFolder, name: &str) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    folder.open_file(name)?.read_to_end(&mut bytes)?;
    let checksum = bytes.split_off(bytes.len().saturating_sub(Sha256::output_size()));
    if Sha256::digest(&bytes)[..] == checksum[..] { Ok(bytes.into()) } else { Err(InvalidData.into()) }
}

/// Replaces a file atomically and durably, with a checksum at its end.
fn write_checked(folder: &OpenFolder, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
    let draft = format!("{name}.new");
    folder.remove_all(&draft)?;
    let mut file = folder.create_file(&draft)?;
    file.write_all(bytes)?;
    file.write_all(&Sha256::digest(bytes))?;
    file.sync_all()?;
    folder.rename(&draft, folder, name)?;
    Ok(fsync(folder)?)
}
