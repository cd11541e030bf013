//! Reads a state folder piece by piece for another node. The service may change the folder meanwhile, and may have put
//! anything there. Only entries that the service owns are read; a device or another account's file is an error that
//! names it.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use bytes::Bytes;
use quorate_host::beneath::{OpenFolder, file_type, is_gone};
use quorate_host::file_owners::{FileOwner, FileOwners};
use quorate_host::system::{Account, boot_id};
use rustix::fs::{FileType, Stat, fstat, readlinkat};
use rustix::time::{ClockId, clock_gettime};

use crate::blocks::BlockReader;
use crate::digest::StateDigest;
use crate::manifest::{BlockHashes, FileStamp, ManifestEntry, StateManifest, split_manifest};
use crate::protocol::{EntryKind, StateEntry, StatePiece};

/// Progress is reported after this many unchanged entries, so that the stream does not seem to stall.
const UNCHANGED_PER_PIECE: u32 = 1_000;
/// The most entries that a state folder may have.
pub(crate) const MAX_ENTRIES: u64 = 1_000_000;
/// The limit on the total length of all names, which are held in memory until they are copied.
const MAX_NAME_BYTES: usize = 256 << 20;

/// Reads one state folder, for a node that asked.
pub struct StateReader<'a> {
    /// The account that the state belongs to.
    pub account: &'a Account,
    /// Who may own files there.
    pub owners: &'a FileOwners,
    /// True if the other node knows [`StatePiece::Entry`].
    pub knows_entries: bool,
}

/// An entry that is to be sent.
struct ListedEntry {
    path: PathBuf,
    kind: FileType,
    bytes: u64,
}

/// How a pass relates to the one before it and the one after it. By default it stands alone.
#[derive(Default)]
pub struct PassOptions {
    /// The manifest of the copy that the other node has.
    pub(crate) earlier: Option<StateManifest>,
    /// Set if a manifest is wanted: the second in which this pass began, by the clock that gives files their times.
    pub(crate) began: Option<i64>,
}

impl PassOptions {
    /// The options of a pass that begins now. A manifest that cannot be read counts as none.
    pub fn new(manifest: &[u8], wants_manifest: bool) -> Self {
        let began = wants_manifest.then(|| clock_gettime(ClockId::Realtime).tv_sec);
        Self { earlier: StateManifest::decode(manifest), began }
    }
}

/// A pass in progress: compares entries with the earlier manifest, sends what differs, and collects the next manifest.
struct Comparison {
    /// The entries of the earlier pass that were not seen again yet, by path.
    earlier: HashMap<Bytes, ManifestEntry>,
    began: Option<i64>,
    next: StateManifest,
    /// The unchanged entries that were not reported yet, and their bytes.
    unchanged: (u32, u64),
}

impl Comparison {
    fn new(options: PassOptions) -> Self {
        let boot = boot_id().ok();
        let mut earlier = HashMap::new();
        if let Some(manifest) = options.earlier {
            let is_same_boot = boot.is_some() && boot == manifest.boot;
            for mut known in manifest.entries {
                known.stamp = known.stamp.filter(|_| is_same_boot);
                earlier.insert(known.entry.path.clone(), known);
            }
        }
        let next = StateManifest { boot, entries: Vec::new() };
        Self { earlier, began: options.began, next, unchanged: (0, 0) }
    }

    /// Sends an entry, and the contents of `file`, as far as the other node does not have them.
    fn send_entry(
        &mut self,
        entry: StateEntry,
        file: Option<&File>,
        stat: &Stat,
        send: &mut impl FnMut(StatePiece) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let length = file.map_or(0, |_| stat.st_size.cast_unsigned());
        let known = self.earlier.remove(&entry.path).filter(|known| known.entry.kind == entry.kind);
        let is_unchanged = |known: &ManifestEntry| {
            known.entry == entry
                && match entry.kind {
                    EntryKind::File => known.stamp == Some(FileStamp::of_stat(stat)),
                    EntryKind::Link { .. } | EntryKind::Pipe => true,
                    // A change inside a folder changes the times of its copy, and the file behind a hard link may have
                    // been replaced.
                    EntryKind::Folder | EntryKind::SameFile { .. } => false,
                }
        };
        let sent = match (known, file) {
            (Some(known), _) if is_unchanged(&known) => {
                self.unchanged = (self.unchanged.0 + 1, self.unchanged.1 + length);
                if self.unchanged.0 >= UNCHANGED_PER_PIECE {
                    self.report_unchanged(send)?;
                }
                known
            }
            (known, Some(file)) => {
                self.report_unchanged(send)?;
                let stamp = self.began.and_then(|began| FileStamp::take_if_reliable(file, stat, began));
                let piece = if known.is_some() { StatePiece::ChangedFile } else { StatePiece::Entry };
                send(piece(entry.clone()))?;
                let hashes = known.map(|known| known.blocks).or(self.began.map(|_| BlockHashes::new()));
                let blocks = BlockReader::new(file, length, true).send_blocks(hashes.as_ref(), send)?;
                ManifestEntry { entry, stamp, blocks }
            }
            (_, None) => {
                send(StatePiece::Entry(entry.clone()))?;
                ManifestEntry { entry, stamp: None, blocks: BlockHashes::new() }
            }
        };
        if self.began.is_some() {
            self.next.entries.push(sent);
        }
        Ok(())
    }

    fn report_unchanged(
        &mut self,
        send: &mut impl FnMut(StatePiece) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        match std::mem::take(&mut self.unchanged) {
            (0, _) => Ok(()),
            (_, bytes) => send(StatePiece::Unchanged(bytes)),
        }
    }

    /// Names the entries that are gone, and sends the next manifest if one is wanted.
    fn finish(mut self, send: &mut impl FnMut(StatePiece) -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.report_unchanged(send)?;
        // Sorted, so that a folder is removed before its entries, which are then gone already.
        let mut gone: Vec<Bytes> = self.earlier.into_keys().collect();
        gone.sort_unstable();
        gone.into_iter().try_for_each(|path| send(StatePiece::Removed(path)))?;
        if self.began.is_some() {
            split_manifest(&self.next.encode()).try_for_each(|part| send(StatePiece::Manifest(part)))?;
        }
        Ok(())
    }
}

impl StateReader<'_> {
    /// Sends a folder. A folder that does not exist is sent as an empty one.
    pub fn send_folder(
        &self,
        root: Option<&OpenFolder>,
        options: PassOptions,
        mut send: impl FnMut(StatePiece) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let found = root.map(|root| self.list_entries(root)).transpose()?.unwrap_or_default();
        let bytes = found.iter().map(|one| one.bytes).sum();
        let mut digest = StateDigest::default();
        let mut counted = |piece| {
            digest.add_piece(&piece);
            send(piece)
        };
        if options.earlier.is_some() {
            counted(StatePiece::Changes)?;
        }
        let mut comparison = Comparison::new(options);
        counted(StatePiece::Total { entries: found.len() as u64, bytes })?;
        if let Some(root) = root {
            if self.knows_entries {
                counted(self.entry_piece(Path::new(""), EntryKind::Folder, &root.stat()?)?)?;
            }
            self.send_entries(root, found, &mut comparison, &mut counted)?;
        }
        comparison.finish(&mut counted)?;
        send(StatePiece::End { digest: digest.to_hex() })
    }

    fn list_entries(&self, root: &OpenFolder) -> anyhow::Result<Vec<ListedEntry>> {
        let mut found = Vec::new();
        let mut linked = HashSet::new();
        let mut name_bytes = 0;
        root.visit_tree(|_, path, stat| {
            if !self.is_copied(path, stat)? {
                return Ok(());
            }
            if found.len() as u64 >= MAX_ENTRIES {
                bail!("the state folder has more than {MAX_ENTRIES} entries");
            }
            let kind = file_type(stat);
            let is_first_name =
                !self.knows_entries || stat.st_nlink == 1 || linked.insert((stat.st_dev, stat.st_ino));
            let bytes =
                if kind == FileType::RegularFile && is_first_name { stat.st_size.cast_unsigned() } else { 0 };
            name_bytes += path.as_os_str().len();
            if name_bytes > MAX_NAME_BYTES {
                bail!("the names in the state folder are longer than {} MiB together", MAX_NAME_BYTES >> 20);
            }
            found.push(ListedEntry { path: path.to_owned(), kind, bytes });
            Ok(())
        })?;
        Ok(found)
    }

    /// True if this entry is sent to the other node. Fails if the service cannot have created it.
    fn is_copied(&self, path: &Path, stat: &Stat) -> anyhow::Result<bool> {
        let path = path.display();
        let name = &self.account.name;
        match file_type(stat) {
            // The process that listens on a socket creates it again.
            FileType::Socket => return Ok(false),
            FileType::Fifo if !self.knows_entries => return Ok(false),
            // A symbolic link is only its target text, so its owner does not matter.
            FileType::Symlink => return Ok(true),
            FileType::RegularFile | FileType::Directory | FileType::Fifo => {}
            FileType::CharacterDevice | FileType::BlockDevice | FileType::Unknown => bail!(
                "{path} in the state folder is a device, which is never copied to another node; remove it there"
            ),
        }
        if self.owners.portable_user(stat.st_uid).is_none() {
            bail!(
                "{path} in the state folder belongs to account {}, not to {name}: give it to {name}, or move it elsewhere",
                stat.st_uid
            );
        }
        Ok(true)
    }

    fn send_entries(
        &self,
        root: &OpenFolder,
        found: Vec<ListedEntry>,
        comparison: &mut Comparison,
        send: &mut impl FnMut(StatePiece) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut at = (PathBuf::new(), root.open_below(Path::new(""))?);
        let mut linked: HashMap<(u64, u64), Bytes> = HashMap::new();
        for ListedEntry { path, kind: expected, .. } in found {
            let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { continue };
            // While the workload runs, entries may vanish or change between listing and reading. The next pass catches
            // up.
            if parent != at.0 {
                at = match root.open_below(parent) {
                    Err(error) if is_gone(&error) => continue,
                    folder => (
                        parent.to_owned(),
                        folder.with_context(|| format!("cannot open {}", parent.display()))?,
                    ),
                };
            }
            let folder = &at.1;
            let file = match expected {
                FileType::RegularFile => match folder.open_file(name) {
                    Err(error) if is_gone(&error) => continue,
                    file => Some(file.with_context(|| format!("cannot read {}", path.display()))?),
                },
                _ => None,
            };
            let stat = match &file {
                Some(file) => fstat(file)?,
                None => match folder.stat_entry(name) {
                    Err(error) if is_gone(&error) => continue,
                    stat => stat?,
                },
            };
            if file_type(&stat) != expected || !self.is_copied(&path, &stat)? {
                continue;
            }
            let entry_kind = match expected {
                FileType::Directory => EntryKind::Folder,
                FileType::Symlink => match readlinkat(folder, name, Vec::new()) {
                    Ok(to) => EntryKind::Link { to: Bytes::copy_from_slice(to.as_bytes()) },
                    Err(_) => continue,
                },
                FileType::Fifo => EntryKind::Pipe,
                _ if self.knows_entries && stat.st_nlink > 1 => {
                    let own = path_bytes(&path);
                    let first = linked.entry((stat.st_dev, stat.st_ino)).or_insert_with(|| own.clone());
                    if *first == own { EntryKind::File } else { EntryKind::SameFile { path: first.clone() } }
                }
                _ => EntryKind::File,
            };
            let file = file.as_ref().filter(|_| entry_kind == EntryKind::File);
            let sent = match self.entry_piece(&path, entry_kind, &stat)? {
                StatePiece::Entry(entry) => comparison.send_entry(entry, file, &stat, send),
                plain => send(plain).and_then(|()| {
                    let blocks = file.map(|file| BlockReader::new(file, stat.st_size.cast_unsigned(), false));
                    blocks.map_or(Ok(()), |blocks| blocks.send_blocks(None, send).map(drop))
                }),
            };
            sent.with_context(|| format!("cannot read {}", path.display()))?;
        }
        Ok(())
    }

    /// Returns an entry in the form that the other node knows.
    fn entry_piece(&self, path: &Path, entry_kind: EntryKind, stat: &Stat) -> anyhow::Result<StatePiece> {
        // Drop setuid and setgid, so that running the file on the target grants nobody the owner's rights. On a folder,
        // setgid only selects the group of new files.
        let mode = stat.st_mode & if entry_kind == EntryKind::Folder { 0o3777 } else { 0o777 };
        if self.knows_entries {
            // A symbolic link may belong to another account. Its copy belongs to the service's account anyway.
            let (user, group) = match self.owners.portable_user(stat.st_uid) {
                Some(user) => (user, self.owners.portable_group(stat.st_gid)),
                None => (FileOwner::Inside(0), FileOwner::Inside(0)),
            };
            return Ok(StatePiece::Entry(StateEntry {
                path: path_bytes(path),
                kind: entry_kind,
                mode,
                user,
                group,
                modified: Some((stat.st_mtime, u32::try_from(stat.st_mtime_nsec).unwrap_or(0))),
            }));
        }
        let text = path
            .to_str()
            .with_context(|| format!("{} is no text; upgrade the other node", path.display()))?;
        let path = text.to_owned();
        Ok(match entry_kind {
            EntryKind::Folder => StatePiece::Folder { path, mode },
            EntryKind::Link { to } => {
                StatePiece::Link { path, to: String::from_utf8_lossy(&to).into_owned() }
            }
            EntryKind::File | EntryKind::SameFile { .. } | EntryKind::Pipe => StatePiece::File { path, mode },
        })
    }
}

fn path_bytes(path: &Path) -> Bytes {
    Bytes::copy_from_slice(path.as_os_str().as_bytes())
}
