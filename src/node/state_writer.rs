//! Writes a state folder from the pieces that another node sends, into a draft that takes the place of an earlier pass
//! once it is whole. No piece reaches anything outside of the draft. Does not know where they come from.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use bytes::Bytes;
use rustix::fs::{
    AtFlags, Gid, Mode, Timespec, Timestamps, UTIME_OMIT, Uid, chmodat, chownat, fchmod, fchown, futimens,
    linkat, mkfifoat, symlinkat, utimensat,
};
use tokio::sync::mpsc;

use super::state_reader::MAX_ENTRIES;
use crate::beneath::OpenFolder;
use crate::file_owners::{FileOwner, FileOwners};
use crate::node::effects::state_transfer::StateDigest;
use crate::node::peers::protocol::{EntryKind, StateEntry, StatePiece};

/// A large file is synced piece by piece: Raft's log is on the same disk, and would wait behind all of it.
const SYNC_BYTES: usize = 8 << 20;

/// The attributes that an entry gets once it is written.
struct Attributes {
    mode: u32,
    /// None where this node may give nothing away.
    owner: Option<(Uid, Gid)>,
    times: Timestamps,
}

impl Attributes {
    /// Sets the owner first: a change of owner takes permissions away.
    fn apply_to(&self, on: impl AsFd) -> rustix::io::Result<()> {
        if let Some((user, group)) = self.owner {
            fchown(&on, Some(user), Some(group))?;
        }
        fchmod(&on, Mode::from_raw_mode(self.mode))?;
        futimens(&on, &self.times)
    }

    /// Sets them on an entry that cannot be opened.
    fn apply_to_entry(&self, at: &OpenFolder, name: &OsStr) -> rustix::io::Result<()> {
        if let Some((user, group)) = self.owner {
            chownat(at, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        utimensat(at, name, &self.times, AtFlags::SYMLINK_NOFOLLOW)
    }
}

/// A copy that is being written.
struct StateDraft<'a> {
    root: OpenFolder,
    owners: &'a FileOwners,
    file: Option<(File, Attributes)>,
    folders: Vec<(PathBuf, Attributes)>,
    /// The folder that was written to last, by its path.
    current_folder: Option<(PathBuf, OpenFolder)>,
}

/// Writes a copy, and moves it to `folder` under that name once all of it came. Gives its digest.
pub(super) fn write_state(
    folder: &OpenFolder,
    name: &str,
    owners: &FileOwners,
    mut pieces: mpsc::Receiver<StatePiece>,
) -> anyhow::Result<String> {
    let part = format!("{name}.part");
    folder.remove_all(&part).context("cannot clear an earlier copy")?;
    let root = folder.create_folder(&part, 0o700).context("cannot make a folder for the copy")?;
    let mut draft = StateDraft { root, owners, file: None, folders: Vec::new(), current_folder: None };
    // Earlier releases send nothing about the state folder itself.
    draft.add_entry(plain_entry("", EntryKind::Folder, 0o755))?;
    let (mut digest, mut unsynced) = (StateDigest::default(), 0);
    while let Some(piece) = pieces.blocking_recv() {
        digest.add_piece(&piece);
        match piece {
            StatePiece::Total { entries, .. } if entries > MAX_ENTRIES => {
                bail!("{entries} entries are too many")
            }
            StatePiece::Total { .. } => {}
            StatePiece::Folder { path, mode } => {
                draft.add_entry(plain_entry(&path, EntryKind::Folder, mode))?;
            }
            StatePiece::File { path, mode } => draft.add_entry(plain_entry(&path, EntryKind::File, mode))?,
            StatePiece::Link { path, to } => {
                draft.add_entry(plain_entry(&path, EntryKind::Link { to: to.into() }, 0))?;
            }
            StatePiece::Entry(entry) => draft.add_entry(entry)?,
            StatePiece::Bytes(bytes) => {
                draft.current_file()?.write_all(&bytes)?;
                unsynced += bytes.len();
                if unsynced >= SYNC_BYTES {
                    draft.current_file()?.sync_data()?;
                    unsynced = 0;
                }
            }
            StatePiece::Hole(count) => {
                let end = draft.current_file()?.seek(SeekFrom::Current(i64::try_from(count)?))?;
                draft.current_file()?.set_len(end)?;
            }
            StatePiece::End { digest: theirs } => {
                let ours = digest.to_hex();
                if ours != theirs {
                    bail!("the digest differs: {theirs} was sent, {ours} came");
                }
                draft.finish()?;
                folder.remove_all(name).context("cannot clear an earlier pass")?;
                folder.rename(&part, folder, name).context("cannot keep the copy")?;
                return Ok(ours);
            }
        }
    }
    bail!("the copy ended early")
}

/// An entry as earlier releases send it: everything belongs to the service.
fn plain_entry(path: &str, kind: EntryKind, mode: u32) -> StateEntry {
    let path = Bytes::copy_from_slice(path.as_bytes());
    StateEntry { path, kind, mode, user: FileOwner::Inside(0), group: FileOwner::Inside(0), modified: None }
}

impl StateDraft<'_> {
    fn current_file(&mut self) -> anyhow::Result<&mut File> {
        Ok(&mut self.file.as_mut().context("bytes without a file")?.0)
    }

    fn close_file(&mut self) -> anyhow::Result<()> {
        if let Some((file, attributes)) = self.file.take() {
            attributes.apply_to(&file)?;
            file.sync_all()?;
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
        let (above, name) = split_path(path)?;
        if self.current_folder.as_ref().is_none_or(|(at, _)| at != above) {
            self.current_folder = Some((above.to_owned(), self.root.open_below(above).with_context(failed)?));
        }
        let Some((_, folder)) = &self.current_folder else { return Ok(()) };
        match entry.kind {
            EntryKind::Folder => {
                folder.create_folder(name, 0o700).with_context(failed)?;
                self.folders.push((path.to_owned(), attributes));
            }
            EntryKind::File => self.file = Some((folder.create_file(name).with_context(failed)?, attributes)),
            EntryKind::Link { to } => {
                symlinkat(OsStr::from_bytes(&to), folder, name).with_context(failed)?;
                attributes.apply_to_entry(folder, name).with_context(failed)?;
            }
            EntryKind::SameFile { path: first } => {
                let (above, first) = split_path(Path::new(OsStr::from_bytes(&first)))?;
                let there = self.root.open_below(above).with_context(failed)?;
                linkat(there, first, folder, name, AtFlags::empty()).with_context(failed)?;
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
        for (path, attributes) in self.folders.iter().rev() {
            attributes
                .apply_to(self.root.open_below(path)?)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

/// A path within the draft as its folder and its name there. What else stands in it is refused where it is opened.
fn split_path(path: &Path) -> anyhow::Result<(&Path, &OsStr)> {
    let parts = path.parent().zip(path.file_name());
    parts.with_context(|| format!("{} leaves the state folder", path.display()))
}
