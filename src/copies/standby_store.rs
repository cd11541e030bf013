//! One slot's standby copy on this node's disk.
//!
//! # Safety
//!
//! Half a copy must never count. So there are two folders, `a` and `b`, and a record that names one of them as the copy.
//! Passes change only the other one, the spare. Once the spare is complete and synced, renaming a new record into place
//! swaps the two roles. After a crash or a full disk at any point, the record names a complete folder.
//!
//! Each folder has a manifest, so that only differences are sent. It is removed before the folder changes and written
//! afterwards, so it never describes other contents. A seal is stored with it, and a folder that something else has
//! changed since then is neither built on nor started on.
//!
//! A complete copy of the wrong folder must not count either. If the state folder is suddenly empty or has none of its
//! earlier entries, the spare does not become the copy until an operator has accepted that. The operator accepts it
//! with `--keep`, which records the slot's home again. The standby continues once it sees that later revision.
//!
//! Two folders double the space, and each change is sent twice. In return, the store needs neither reflinks nor a
//! journal, and a migration can start from the spare while the copy stays.

use std::io::ErrorKind::{InvalidData, NotFound};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use quorate_host::atomic_file::replace_beneath;
use quorate_host::beneath::{OpenFolder, is_gone};
use quorate_host::data_folder::FoundFolder;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::file_owners::FileOwners;
use quorate_host::layout::{DataLayout, STANDBY, parse_slot_dir_name, slot_dir_name};
use quorate_host::local_copy::{LOST_AND_FOUND, copy_folder, discard_folder};
use quorate_host::stack_folder::list_volume_folders;
use quorate_host::state_disk::{check_state_disk, list_entries, list_state_roots};
use quorate_model::data::{DataFolder, DataMark};
use quorate_model::ids::{Revision, SlotId, Token};
use quorate_model::standby::StandbyRecord;
use quorate_transport::message::{decode_message, encode_message};
use rustix::fs::fsync;
use sha2::{Digest as _, Sha256};

use crate::protocol::{StandbyAnswer, StatePiece};
use crate::reader::{PassOptions, StateReader};
use crate::room::is_fault_of_own_disk;
use crate::salvage::salvage_draft;
use crate::scrub::{BYTES_PER_COPY, BYTES_PER_START, scrub_folder};
use crate::seal::{Seal, compute_seal};
use crate::tree_search::has_file;
use crate::writer::write_pass;

const SIDES: [&str; 2] = ["a", "b"];
const RECORD_FILE: &str = "record";
/// Stands in for a record that is damaged or missing. Earlier releases leave it outdated, so it names its folder's manifest.
const SECOND_RECORD_FILE: &str = "second-record";
/// Exists while the copy is not replaced, and names the newest data as State recorded them at the first refusal.
const REFUSAL_FILE: &str = "refusal";

/// The slots of which this node has anything as a standby.
pub fn list_stored_slots(layout: &DataLayout) -> Vec<SlotId> {
    // The list only says what to give up. A disk that cannot be read keeps its copies until it can.
    let list_root = |root: PathBuf| list_entries(&root.join(STANDBY)).unwrap_or_default();
    let entries = list_state_roots(layout).into_iter().flat_map(list_root);
    entries.filter_map(|entry| parse_slot_dir_name(entry.file_name()?.to_str()?)).collect()
}

/// Why a complete new copy is not like the data that it would replace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mismatch {
    /// The old copy has files, and the new one has none.
    Emptied,
    /// The new copy has none of the entries at the top of the old one.
    Unrelated,
}

/// The folders of one slot. A process has one such value for each slot.
pub struct StandbyStore {
    slot: SlotId,
    layout: DataLayout,
    /// Held briefly, so that a failover never waits for a transfer from the dead node.
    copy_turn: Mutex<()>,
    /// Held for a whole transfer, and taken before `copy_turn`.
    spare_turn: Mutex<()>,
    /// For each folder, the number of the next block to check for rot.
    scrubbed: [AtomicUsize; 2],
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
        Self {
            slot,
            layout: layout.clone(),
            copy_turn: Mutex::default(),
            spare_turn: Mutex::default(),
            scrubbed: Default::default(),
        }
    }

    /// The slot's folder. After a change of `state_disk`, it is on the former disk until the next copy.
    fn path(&self) -> PathBuf {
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
    pub fn find_copy(&self) -> Option<HeldCopy<'_>> {
        self.read_copy().ok()?
    }

    /// The complete copy, for callers that would overwrite or erase one that a passing error hides.
    pub fn read_copy(&self) -> io::Result<Option<HeldCopy<'_>>> {
        let turn = take_turn(&self.copy_turn);
        match self.read_record() {
            Ok((side, record)) => Ok(Some(HeldCopy { record, store: self, side, _turn: turn })),
            // There was no complete copy yet, or a start has taken its folder.
            Err(error) if error.kind() == NotFound => Ok(None),
            // Either folder may be all that is left of the data.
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

    fn read_record(&self) -> io::Result<(usize, StandbyRecord)> {
        let folder = OpenFolder::open(&self.path())?;
        let (side, record): (usize, _) = match read_checked(&folder, RECORD_FILE) {
            Ok(bytes) => decode_message(&bytes).or(Err(InvalidData))?,
            Err(error) if matches!(error.kind(), NotFound | InvalidData) => {
                read_second_record(&folder).ok_or(error)?
            }
            Err(error) => return Err(error),
        };
        folder.open_folder(SIDES.get(side).ok_or(InvalidData)?)?;
        Ok((side, record))
    }

    /// Waits until no transfer uses the spare folder.
    pub fn open_spare(&self) -> anyhow::Result<SpareFolder<'_>> {
        let turn = take_turn(&self.spare_turn);
        check_state_disk(&self.layout)?;
        let root = self.layout.standby_root();
        make_folder(&root, OWNER_ONLY).with_context(|| format!("cannot make {}", root.display()))?;
        self.move_to_state_disk()?;
        let path = self.path_on_state_disk();
        let opened = make_folder(&path, OWNER_ONLY).and_then(|()| OpenFolder::open(&path));
        let folder = opened.with_context(|| format!("cannot make {}", path.display()))?;
        let side = match self.read_copy()? {
            Some(copy) => 1 - copy.side,
            None => {
                // A record whose folder was taken must not come to name a new, incomplete one.
                folder.remove_all(RECORD_FILE)?;
                folder.remove_all(SECOND_RECORD_FILE)?;
                folder.remove_all(REFUSAL_FILE)?;
                fsync(&folder)?;
                fsync(OpenFolder::open(&root)?)?;
                // The folder that still has a manifest needs only the differences.
                usize::from(read_manifest(&folder, 1).is_some())
            }
        };
        let spare = SpareFolder { store: self, folder, side, _turn: turn };
        // A folder that cannot be examined is written anew too, which is the only way to repair it.
        if !spare.manifest().is_empty() && !is_unchanged(&spare.folder, side).unwrap_or(false) {
            spare.forget_manifest()?;
        }
        if spare.is_first_copy() && spare.continue_draft().is_err() {
            spare.discard_draft();
        }
        Ok(spare)
    }

    /// Brings the folders from a former state disk to the current one. The old copy counts until the new one is complete.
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

    /// Erases both folders. The record goes first, so that a half-erased folder is no copy.
    pub fn erase(&self) -> anyhow::Result<()> {
        let _spare = take_turn(&self.spare_turn);
        let path = self.path();
        let folder = OpenFolder::open(&path)?;
        let copy = take_turn(&self.copy_turn);
        for name in [RECORD_FILE, SECOND_RECORD_FILE, &manifest_name(0), &manifest_name(1)] {
            folder.remove_all(name)?;
        }
        drop(copy);
        fsync(&folder)?;
        Ok(open_parent(&path)?.remove_all(slot_dir_name(&self.slot))?)
    }

    /// The generation and revision of the newest data at the time when this node first refused to copy them.
    pub fn read_refusal(&self) -> io::Result<Option<(Token, Revision)>> {
        match OpenFolder::open(&self.path()).and_then(|folder| read_checked(&folder, REFUSAL_FILE)) {
            Ok(bytes) => Ok(decode_message(&bytes).ok()),
            // If the file is damaged, the next copy is refused again, which writes a new one.
            Err(error) if matches!(error.kind(), NotFound | InvalidData) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn open_parent(path: &Path) -> io::Result<OpenFolder> {
    OpenFolder::open(path.parent().unwrap_or(path))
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
        ensure!(is_unchanged(&folder, self.side)?, "{refusal}");
        if seal.try_exists()? {
            let manifest = read_manifest(&folder, self.side).unwrap_or_default();
            scrub_folder(&folder.open_folder(SIDES[self.side])?, &manifest, 0, BYTES_PER_START)
                .context(refusal)?;
        }
        Ok(())
    }

    pub fn save_record(&self) -> anyhow::Result<()> {
        let folder = OpenFolder::open(&self.store.path())?;
        let second = encode_message(&(self.side, &self.record, digest_manifest(&folder, self.side)));
        write_checked(&folder, SECOND_RECORD_FILE, &second)?;
        write_checked(&folder, RECORD_FILE, &encode_message(&(self.side, &self.record)))
    }
}

impl SpareFolder<'_> {
    /// The manifest of what the folder holds; empty if it holds nothing usable.
    pub fn manifest(&self) -> Bytes {
        read_manifest(&self.folder, self.side).unwrap_or_default()
    }

    /// Removes the spare, so that the next pass sends everything.
    pub fn discard(&self) -> anyhow::Result<()> {
        self.forget_manifest()?;
        Ok(self.folder.remove_all(SIDES[self.side])?)
    }

    /// Fills a missing or damaged spare from the complete copy, so that the whole folder crosses the network only once.
    pub fn fill_from_copy(&self, reader: &StateReader<'_>) -> anyhow::Result<()> {
        let other = 1 - self.side;
        let is_needed = self.manifest().is_empty();
        let Some(manifest) = is_needed.then(|| read_manifest(&self.folder, other)).flatten() else {
            return Ok(());
        };
        if !is_unchanged(&self.folder, other)? {
            return Ok(());
        }
        let source = self.folder.open_folder(SIDES[other])?;
        self.discard()?;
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
        self.save_manifest(&manifest)
    }

    /// Checks the next part of the spare for rot, and returns the damage. The next pass then sends everything. This comes
    /// after [`Self::fill_from_copy`], because the complete copy may be damaged too.
    pub fn scrub(&self) -> anyhow::Result<Option<anyhow::Error>> {
        let Some(manifest) = read_manifest(&self.folder, self.side) else { return Ok(None) };
        let folder = self.folder.open_folder(SIDES[self.side])?;
        let position = &self.store.scrubbed[self.side];
        match scrub_folder(&folder, &manifest, position.load(Ordering::Relaxed), BYTES_PER_COPY) {
            Ok(next) => {
                position.store(next, Ordering::Relaxed);
                Ok(None)
            }
            Err(damage) => {
                self.discard()?;
                Ok(Some(damage))
            }
        }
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
                    let received = self.receive_pass(owners, first, &mut next);
                    if received
                        .as_ref()
                        .is_err_and(|error| is_fault_of_own_disk(error) || !self.is_first_copy())
                    {
                        self.discard_draft();
                    }
                    size = Some(received?);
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
        self.save_manifest(&received.and(written)?.manifest)?;
        Ok(size)
    }

    /// Compares a spare that [`Self::receive`] has filled with the copy that it would replace.
    pub fn find_mismatch(&self) -> anyhow::Result<Option<Mismatch>> {
        let Some(side) = self.store.read_copy()?.map(|copy| copy.side) else { return Ok(None) };
        assert_ne!(side, self.side, "passes never change the complete copy");
        let old = self.folder.open_folder(SIDES[side])?;
        let new = self.folder.open_folder(SIDES[self.side])?;
        if !has_file(&old)? {
            return Ok(None);
        }
        if !has_file(&new)? {
            return Ok(Some(Mismatch::Emptied));
        }
        for name in old.read_names()?.iter().filter(|name| *name != LOST_AND_FOUND) {
            match new.stat_entry(name) {
                Ok(_) => return Ok(None),
                Err(error) if is_gone(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Some(Mismatch::Unrelated))
    }

    /// Names a guarded volume of a stack that has files in the copy and none in the spare.
    pub fn find_emptied_volume(&self, is_guarded: impl Fn(&str) -> bool) -> anyhow::Result<Option<String>> {
        let Some(side) = self.store.read_copy()?.map(|copy| copy.side) else { return Ok(None) };
        let old = self.folder.open_folder(SIDES[side])?;
        let new = self.folder.open_folder(SIDES[self.side])?;
        for (name, volume) in list_volume_folders(&old)? {
            let is_filled = |state: &OpenFolder| match state.open_folder(&name) {
                Err(error) if is_gone(&error) => Ok(false),
                opened => has_file(&opened?),
            };
            if is_guarded(&volume) && is_filled(&old)? && !is_filled(&new)? {
                return Ok(Some(volume));
            }
        }
        Ok(None)
    }

    /// Records that the spare does not become the copy, until State has these data at a later revision.
    pub fn refuse(&self, generation: Token, since: Revision) -> anyhow::Result<()> {
        write_checked(&self.folder, REFUSAL_FILE, &encode_message(&(generation, since)))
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
        Ok(self.folder.remove_all(REFUSAL_FILE)?)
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

    /// The seal is written first, so that every manifest of this release has one.
    fn save_manifest(&self, manifest: &[u8]) -> anyhow::Result<()> {
        let seal = compute_seal(&self.folder.open_folder(SIDES[self.side])?)?;
        write_checked(&self.folder, &seal_name(self.side), &[&Sha256::digest(manifest)[..], &seal].concat())?;
        write_checked(&self.folder, &manifest_name(self.side), manifest)
    }

    fn forget_manifest(&self) -> anyhow::Result<()> {
        self.folder.remove_all(manifest_name(self.side))?;
        Ok(fsync(&self.folder)?)
    }

    /// A later copy needs no draft to continue from, because the spare is filled from the complete copy.
    fn is_first_copy(&self) -> bool {
        self.store.find_copy().is_none()
    }

    /// Makes the draft of an interrupted pass the spare. Fails if there is none.
    fn continue_draft(&self) -> anyhow::Result<()> {
        let name = SIDES[self.side];
        let draft = format!("{name}.part");
        let manifest = salvage_draft(&self.folder.open_folder(&draft)?)?;
        self.forget_manifest()?;
        self.folder.remove_all(name)?;
        self.folder.rename(&draft, &self.folder, name)?;
        self.save_manifest(&manifest)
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

fn read_second_record(folder: &OpenFolder) -> Option<(usize, StandbyRecord)> {
    let bytes = read_checked(folder, SECOND_RECORD_FILE).ok()?;
    let (side, record, manifest): (usize, _, Option<[u8; 32]>) = decode_message(&bytes).ok()?;
    // The caller notices a folder that a start has taken.
    let is_taken = folder.stat_entry(SIDES.get(side)?).is_err_and(|error| is_gone(&error));
    (is_taken || digest_manifest(folder, side)? == manifest?).then_some((side, record))
}

fn digest_manifest(folder: &OpenFolder, side: usize) -> Option<[u8; 32]> {
    read_manifest(folder, side).map(|manifest| Sha256::digest(manifest).into())
}

fn manifest_name(side: usize) -> String {
    format!("{}.manifest", SIDES[side])
}

fn seal_name(side: usize) -> String {
    format!("{}.seal", SIDES[side])
}

/// False if the folder's seal shows a change. Release 0.8 writes no seal and leaves an old one in place, so a seal
/// counts only together with the manifest that it names.
fn is_unchanged(folder: &OpenFolder, side: usize) -> anyhow::Result<bool> {
    let stored = match read_checked(folder, &seal_name(side)) {
        Ok(stored) => stored,
        Err(error) if matches!(error.kind(), NotFound | InvalidData) => return Ok(true),
        Err(error) => return Err(error.into()),
    };
    let manifest = Sha256::digest(read_manifest(folder, side).unwrap_or_default());
    let Some(sealed) = stored.strip_prefix(&manifest[..]) else { return Ok(true) };
    let found: Seal = compute_seal(&folder.open_folder(SIDES[side])?)?;
    Ok(sealed == found)
}

/// A manifest only saves traffic. Without one, for whatever reason, the whole folder is sent again.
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
    Ok(replace_beneath(folder, &format!("{name}.new"), name, &[bytes, &Sha256::digest(bytes)[..]])?)
}
