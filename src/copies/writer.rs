//! Writes a state folder from the pieces that another node sends. No piece can reach anything outside of the draft.
//!
//! # Safety
//!
//! An instance must never start from a partial or damaged copy. So the pieces go into a draft, `NAME.part`, which gets
//! its final name only after the digest has matched and the data are synced. A pass that sends only changes first
//! renames the earlier copy to the draft's name, so an interrupted pass leaves no half-patched copy under the final
//! name.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use quorate_host::beneath::{OpenFolder, file_type, is_gone};
use quorate_host::file_owners::{FileOwner, FileOwners};
use rustix::fs::{
    AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT, Uid, chmodat,
    chownat, fallocate, fchmod, fchown, fstat, fsync, futimens, linkat, mkfifoat, openat, symlinkat,
    utimensat,
};
use tokio::sync::mpsc;

use crate::digest::StateDigest;
use crate::manifest::append_manifest_part;
use crate::protocol::{EntryKind, StateEntry, StatePiece};
use crate::reader::MAX_ENTRIES;

/// A large file is synced after this many bytes. Raft's log is on the same disk, and would wait behind one large sync.
const SYNC_BYTES: usize = 8 << 20;

/// The attributes that an entry gets once it is written.
struct Attributes {
    mode: u32,
    /// `None` if this node is not root and cannot change owners.
    owner: Option<(Uid, Gid)>,
    times: Timestamps,
}

impl Attributes {
    /// Sets the owner first, because a change of owner clears permission bits.
    fn apply_to(&self, on: impl AsFd) -> rustix::io::Result<()> {
        if let Some((user, group)) = self.owner {
            fchown(&on, Some(user), Some(group))?;
        }
        fchmod(&on, Mode::from_raw_mode(self.mode))?;
        futimens(&on, &self.times)
    }

    /// Sets the attributes on an entry that cannot be opened.
    fn apply_to_entry(&self, at: &OpenFolder, name: &OsStr) -> rustix::io::Result<()> {
        if let Some((user, group)) = self.owner {
            chownat(at, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        utimensat(at, name, &self.times, AtFlags::SYMLINK_NOFOLLOW)
    }
}

/// The file that is being written.
struct DraftFile {
    file: File,
    attributes: Attributes,
    /// The offset of the next piece.
    at: u64,
    /// The length that an earlier pass left.
    earlier_length: u64,
}

impl DraftFile {
    /// Advances the offset by `count` bytes, and returns the previous offset.
    fn advance(&mut self, count: u64) -> anyhow::Result<u64> {
        let start = self.at;
        self.at = start.checked_add(count).context("a file is too long")?;
        Ok(start)
    }

    fn write_bytes(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let start = self.advance(bytes.len() as u64)?;
        Ok(self.file.write_all_at(bytes, start)?)
    }

    fn keep_bytes(&mut self, count: u64) -> anyhow::Result<()> {
        self.advance(count)?;
        ensure!(
            self.at <= self.earlier_length,
            "a file of the earlier pass is shorter than its manifest says"
        );
        Ok(())
    }

    /// Leaves a hole, and erases what an earlier pass wrote there.
    fn write_hole(&mut self, count: u64) -> anyhow::Result<()> {
        let mut start = self.advance(count)?;
        let end = self.at.min(self.earlier_length);
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        if start < end && fallocate(&self.file, punch, start, end - start).is_err() {
            // Not every file system can make holes.
            let zeros = vec![0; (end - start).min(1 << 20) as usize];
            while start < end {
                let zeros = &zeros[..(end - start).min(zeros.len() as u64) as usize];
                self.file.write_all_at(zeros, start)?;
                start += zeros.len() as u64;
            }
        }
        Ok(())
    }

    fn close(self) -> anyhow::Result<()> {
        if self.file.metadata()?.len() != self.at {
            self.file.set_len(self.at)?;
        }
        self.attributes.apply_to(&self.file)?;
        Ok(self.file.sync_all()?)
    }
}

/// A copy that is being written.
struct StateDraft<'a> {
    root: OpenFolder,
    owners: &'a FileOwners,
    /// True if the draft began as the copy of an earlier pass.
    is_patched: bool,
    file: Option<DraftFile>,
    folders: Vec<(PathBuf, Attributes)>,
    /// The folders in which an entry was made or removed.
    changed_folders: BTreeSet<PathBuf>,
    /// The folder that was written to last, by its path.
    current_folder: Option<(PathBuf, OpenFolder)>,
}

/// The result of a finished pass.
#[derive(Debug)]
pub struct WrittenState {
    /// The digest that both nodes computed.
    pub digest: String,
    /// Empty if the other node sent none.
    pub manifest: Bytes,
}

/// Writes a copy, and gives it this name in `folder` once it is complete.
pub fn write_state(
    folder: &OpenFolder,
    name: &str,
    owners: &FileOwners,
    mut pieces: mpsc::Receiver<StatePiece>,
) -> anyhow::Result<WrittenState> {
    write_pass(folder, name, owners, std::iter::from_fn(|| pieces.blocking_recv()))
}

/// Like [`write_state`]. Takes no piece beyond the end of the pass.
pub(crate) fn write_pass(
    folder: &OpenFolder,
    name: &str,
    owners: &FileOwners,
    pieces: impl Iterator<Item = StatePiece>,
) -> anyhow::Result<WrittenState> {
    let part = format!("{name}.part");
    folder.remove_all(&part).context("cannot clear an earlier copy")?;
    let mut pieces = pieces.peekable();
    let is_patched = pieces.next_if_eq(&StatePiece::Changes).is_some();
    let mut digest = StateDigest::default();
    let root = if is_patched {
        digest.add_piece(&StatePiece::Changes);
        // A half-patched copy must never be mistaken for a complete one.
        let taken = folder.rename(name, folder, &part).and_then(|()| folder.open_folder(&part));
        taken.context("cannot open the copy of the earlier pass")?
    } else {
        folder.create_folder(&part, 0o700).context("cannot make a folder for the copy")?
    };
    let mut draft = StateDraft {
        root,
        owners,
        is_patched,
        file: None,
        folders: Vec::new(),
        changed_folders: BTreeSet::new(),
        current_folder: None,
    };
    // Earlier releases send nothing about the state folder itself.
    draft.add_entry(plain_entry("", EntryKind::Folder, 0o755))?;
    let mut manifest = Vec::new();
    let mut unsynced = 0;
    for piece in pieces {
        digest.add_piece(&piece);
        match piece {
            StatePiece::Total { entries, .. } if entries > MAX_ENTRIES => {
                bail!("{entries} entries are too many")
            }
            StatePiece::Total { .. } | StatePiece::Unchanged(_) => {}
            StatePiece::Changes => bail!("changes were announced in the middle of a copy"),
            StatePiece::Folder { path, mode } => {
                draft.add_entry(plain_entry(&path, EntryKind::Folder, mode))?;
            }
            StatePiece::File { path, mode } => draft.add_entry(plain_entry(&path, EntryKind::File, mode))?,
            StatePiece::Link { path, to } => {
                draft.add_entry(plain_entry(&path, EntryKind::Link { to: to.into() }, 0))?;
            }
            StatePiece::Entry(entry) => draft.add_entry(entry)?,
            StatePiece::ChangedFile(entry) => {
                let path = Path::new(OsStr::from_bytes(&entry.path));
                draft
                    .reopen_file(path, &entry)
                    .with_context(|| format!("cannot change {}", path.display()))?;
            }
            StatePiece::Removed(path) => {
                let path = Path::new(OsStr::from_bytes(&path));
                draft.remove_entry(path).with_context(|| format!("cannot remove {}", path.display()))?;
            }
            StatePiece::Bytes(bytes) => {
                draft.current_file()?.write_bytes(&bytes)?;
                unsynced += bytes.len();
                if unsynced >= SYNC_BYTES {
                    draft.current_file()?.file.sync_data()?;
                    unsynced = 0;
                }
            }
            StatePiece::Hole(count) => draft.current_file()?.write_hole(count)?,
            StatePiece::Kept(count) => draft.current_file()?.keep_bytes(count)?,
            StatePiece::Manifest(part) => append_manifest_part(&mut manifest, &part)?,
            StatePiece::End { digest: theirs } => {
                let ours = digest.to_hex();
                if ours != theirs {
                    bail!("the digest differs: {theirs} was sent, {ours} came");
                }
                draft.finish()?;
                keep_draft(folder, &part, name)?;
                return Ok(WrittenState { digest: ours, manifest: manifest.into() });
            }
        }
    }
    bail!("the copy ended early")
}

/// Renames a complete draft to the staged copy.
fn keep_draft(folder: &OpenFolder, part: &str, name: &str) -> anyhow::Result<()> {
    folder.remove_all(name).context("cannot clear an earlier pass")?;
    folder.rename(part, folder, name).context("cannot keep the copy")?;
    fsync(folder).context("cannot sync the copy")
}

/// An entry as earlier releases send it: everything belongs to the service.
fn plain_entry(path: &str, kind: EntryKind, mode: u32) -> StateEntry {
    let path = Bytes::copy_from_slice(path.as_bytes());
    StateEntry { path, kind, mode, user: FileOwner::Inside(0), group: FileOwner::Inside(0), modified: None }
}

impl StateDraft<'_> {
    fn current_file(&mut self) -> anyhow::Result<&mut DraftFile> {
        self.file.as_mut().context("bytes without a file")
    }

    fn close_file(&mut self) -> anyhow::Result<()> {
        self.file.take().map_or(Ok(()), DraftFile::close)
    }

    /// Opens a file of the earlier pass, to change it in place.
    fn reopen_file(&mut self, path: &Path, entry: &StateEntry) -> anyhow::Result<()> {
        self.close_file()?;
        let (parent, name) = split_path(path)?;
        let folder = self.root.open_below(parent)?;
        let found = folder.open_file(name)?;
        let stat = fstat(&found)?;
        ensure!(file_type(&stat) == FileType::RegularFile, "the earlier pass left no file there");
        // A node without root's rights could not write to a read-only file.
        fchmod(&found, Mode::RUSR | Mode::WUSR)?;
        let file =
            openat(&folder, name, OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?.into();
        let attributes = self.entry_attributes(entry)?;
        self.file = Some(DraftFile { file, attributes, at: 0, earlier_length: stat.st_size.cast_unsigned() });
        Ok(())
    }

    /// Removes an entry of the earlier pass, unless it was removed with its folder.
    fn remove_entry(&mut self, path: &Path) -> anyhow::Result<()> {
        let (parent, name) = split_path(path)?;
        self.current_folder = None;
        match self.root.open_below(parent) {
            Err(error) if is_gone(&error) => {}
            folder => {
                folder?.remove_all(name)?;
                self.changed_folders.insert(parent.to_owned());
            }
        }
        Ok(())
    }

    fn add_entry(&mut self, entry: StateEntry) -> anyhow::Result<()> {
        self.close_file()?;
        let path = Path::new(OsStr::from_bytes(&entry.path));
        let failed = || format!("cannot write {}", path.display());
        let attributes = self.entry_attributes(&entry).with_context(failed)?;
        if entry.path.is_empty() {
            self.folders.retain(|(path, _)| !path.as_os_str().is_empty());
            self.folders.insert(0, (PathBuf::new(), attributes));
            return Ok(());
        }
        let (parent, name) = split_path(path)?;
        if self.current_folder.as_ref().is_none_or(|(at, _)| at != parent) {
            self.current_folder =
                Some((parent.to_owned(), self.root.open_below(parent).with_context(failed)?));
        }
        let Some((_, folder)) = &self.current_folder else { return Ok(()) };
        if self.is_patched {
            if entry.kind == EntryKind::Folder
                && let Ok(existing) = folder.open_folder(name)
            {
                // A node without root's rights could change nothing in a read-only folder.
                existing.set_mode(0o700).with_context(failed)?;
                self.folders.push((path.to_owned(), attributes));
                return Ok(());
            }
            folder.remove_all(name).with_context(failed)?;
        }
        self.changed_folders.insert(parent.to_owned());
        match entry.kind {
            EntryKind::Folder => {
                folder.create_folder(name, 0o700).with_context(failed)?;
                self.folders.push((path.to_owned(), attributes));
            }
            EntryKind::File => {
                let file = folder.create_file(name).with_context(failed)?;
                self.file = Some(DraftFile { file, attributes, at: 0, earlier_length: 0 });
            }
            EntryKind::Link { to } => {
                symlinkat(OsStr::from_bytes(&to), folder, name).with_context(failed)?;
                attributes.apply_to_entry(folder, name).with_context(failed)?;
            }
            EntryKind::SameFile { path: first } => {
                let (parent, first) = split_path(Path::new(OsStr::from_bytes(&first)))?;
                let first_folder = self.root.open_below(parent).with_context(failed)?;
                linkat(first_folder, first, folder, name, AtFlags::empty()).with_context(failed)?;
            }
            EntryKind::Pipe => {
                mkfifoat(folder, name, Mode::RUSR).with_context(failed)?;
                chmodat(folder, name, Mode::from_raw_mode(attributes.mode), AtFlags::empty())
                    .with_context(failed)?;
                attributes.apply_to_entry(folder, name).with_context(failed)?;
            }
        }
        Ok(())
    }

    fn entry_attributes(&self, entry: &StateEntry) -> anyhow::Result<Attributes> {
        let unknown = |what, owner| {
            format!(
                "it belongs to {what} {owner:?} of a container, which has no number on this node; add it to /etc/sub{what}"
            )
        };
        let owner = if rustix::process::getuid().is_root() {
            let user = self.owners.local_user(entry.user).with_context(|| unknown("uid", entry.user))?;
            let group = self.owners.local_group(entry.group).with_context(|| unknown("gid", entry.group))?;
            Some((Uid::from_raw(user), Gid::from_raw(group)))
        } else {
            None
        };
        let mode = match entry.kind {
            // The folder itself is moved once more, and its owner must be allowed to do that.
            EntryKind::Folder if entry.path.is_empty() => entry.mode & 0o3777 | 0o700,
            EntryKind::Folder => entry.mode & 0o3777,
            _ => entry.mode & 0o777,
        };
        let omitted = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
        let written = |(tv_sec, nanoseconds)| Timespec { tv_sec, tv_nsec: i64::from(nanoseconds) };
        let times =
            Timestamps { last_access: omitted, last_modification: entry.modified.map_or(omitted, written) };
        Ok(Attributes { mode, owner, times })
    }

    /// Sets the attributes of folders last, innermost first: a folder that is not writable could not be filled.
    fn finish(&mut self) -> anyhow::Result<()> {
        self.close_file()?;
        for path in &self.changed_folders {
            fsync(self.root.open_below(path)?).with_context(|| format!("cannot sync {}", path.display()))?;
        }
        for (path, attributes) in self.folders.iter().rev() {
            attributes
                .apply_to(self.root.open_below(path)?)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

/// Splits a path within the draft into its folder and its name. Unsafe components are refused when the folder is
/// opened.
fn split_path(path: &Path) -> anyhow::Result<(&Path, &OsStr)> {
    let parts = path.parent().zip(path.file_name());
    parts.with_context(|| format!("{} leaves the state folder", path.display()))
}
