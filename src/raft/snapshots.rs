//! Stores snapshots as files. Only the newest is kept. Each is written to a temporary file, renamed into place, and
//! protected by a checksum. The contents are opaque to this module.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::lock::lock;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::codec::{SnapshotMetaV1, WireFormat};
use super::types::SnapshotMeta;
use crate::storage::log_backend::RaftStorageError;

const MAGIC: &[u8; 8] = b"QRSNAP01";
/// Magic number, checksum and metadata length.
const HEADER_BYTES: usize = 8 + 8 + 4;

/// Numbers the temporary files, because two snapshots of one index may be written at once.
static NEXT_DRAFT: AtomicU64 = AtomicU64::new(0);

/// The folder that holds the newest snapshot. Clones may be used at once: openraft installs the leader's snapshot while
/// this node is still writing an older one of its own.
#[derive(Debug, Clone)]
pub struct SnapshotFiles {
    dir: PathBuf,
    /// Held while snapshots are listed, opened, put in place or removed.
    names: Arc<Mutex<()>>,
}

impl SnapshotFiles {
    /// Opens or creates `dir`, and removes temporary files left by an interrupted write.
    pub fn open(dir: &Path) -> Result<Self, RaftStorageError> {
        let files = Self { dir: dir.to_owned(), names: Arc::default() };
        files.prepare_folder().map_err(|error| files.failed_error("open the snapshots", &error))?;
        Ok(files)
    }

    fn prepare_folder(&self) -> io::Result<()> {
        make_folder(&self.dir, OWNER_ONLY)?;
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "tmp") {
                fs::remove_file(path)?;
            }
        }
        // A killed process may have renamed a snapshot without a sync, and the log will be purged up to that snapshot.
        self.dir.ancestors().take(2).try_for_each(|folder| File::open(folder)?.sync_all())
    }

    fn lock_names(&self) -> MutexGuard<'_, ()> {
        lock(&self.names)
    }

    fn failed_error(&self, action: &'static str, error: &io::Error) -> RaftStorageError {
        RaftStorageError::from_io(&self.dir, action, error)
    }

    fn path_of(&self, index: u64) -> PathBuf {
        self.dir.join(format!("{index:020}.snapshot"))
    }

    /// Writes a snapshot so that it survives a loss of power, and then removes all but the newest.
    pub fn save(&self, meta: &SnapshotMeta, body: &[u8]) -> Result<(), RaftStorageError> {
        let path = self.path_of(meta.last_log_id.map_or(0, |id| id.index));
        let draft = path.with_added_extension(format!("{}.tmp", NEXT_DRAFT.fetch_add(1, Ordering::Relaxed)));
        Self::write_file(&draft, meta, body).and_then(|()| self.put_in_place(&draft, &path)).map_err(
            |error| {
                // The draft may be what fills the disk. If it cannot be removed now, the next start removes it.
                let _ = fs::remove_file(&draft);
                self.failed_error("write a snapshot", &error)
            },
        )
    }

    fn write_file(draft: &Path, meta: &SnapshotMeta, body: &[u8]) -> io::Result<()> {
        let encoded_meta = SnapshotMetaV1::from(meta).encode();
        let length = u32::try_from(encoded_meta.len()).map_err(io::Error::other)?.to_le_bytes();
        let mut sum = Xxh3::new();
        for part in [&length[..], &encoded_meta, body] {
            sum.update(part);
        }
        let mut file = File::create(draft)?;
        for part in [&MAGIC[..], &sum.digest().to_le_bytes(), &length, &encoded_meta, body] {
            file.write_all(part)?;
        }
        file.sync_all()
    }

    fn put_in_place(&self, draft: &Path, path: &Path) -> io::Result<()> {
        let _names = self.lock_names();
        fs::rename(draft, path)?;
        File::open(&self.dir)?.sync_all()?;
        self.list_files()?.iter().rev().skip(1).try_for_each(fs::remove_file)
    }

    /// Fails unless a snapshot covers the entries that were purged from the log, up to and including `purged`.
    pub fn check_covers(&self, purged: Option<u64>) -> Result<(), RaftStorageError> {
        let Some(purged) = purged else { return Ok(()) };
        let _names = self.lock_names();
        let newest =
            self.list_files().map_err(|error| self.failed_error("list the snapshots", &error))?.pop();
        if newest.is_some_and(|newest| newest >= self.path_of(purged)) {
            return Ok(());
        }
        let what = format!("the snapshot that replaced the log up to entry {purged} is missing");
        Err(RaftStorageError::Corrupt { dir: self.dir.clone(), what })
    }

    /// Lists the snapshots, oldest first.
    fn list_files(&self) -> io::Result<Vec<PathBuf>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "snapshot") {
                found.push(path);
            }
        }
        found.sort();
        Ok(found)
    }

    /// Loads the newest snapshot, if there is one. A corrupt snapshot is an error, because the entries that it covered
    /// have been purged from the log.
    pub fn load_newest(&self) -> Result<Option<(SnapshotMeta, Bytes)>, RaftStorageError> {
        let names = self.lock_names();
        let newest =
            self.list_files().map_err(|error| self.failed_error("list the snapshots", &error))?.pop();
        let Some(path) = newest else { return Ok(None) };
        let file = File::open(&path);
        drop(names);
        let mut bytes = Vec::new();
        file.and_then(|mut file| file.read_to_end(&mut bytes))
            .map_err(|error| RaftStorageError::from_io(&path, "read a snapshot", &error))?;
        parse_snapshot(&Bytes::from(bytes))
            .map(Some)
            .map_err(|what| RaftStorageError::Corrupt { dir: path, what: format!("the snapshot {what}") })
    }
}

fn parse_snapshot(bytes: &Bytes) -> Result<(SnapshotMeta, Bytes), String> {
    if bytes.len() < HEADER_BYTES {
        return Err("is cut short".to_owned());
    }
    if &bytes[..8] != MAGIC {
        return Err("is damaged, or has a format that this release does not know".to_owned());
    }
    let sum = bytes[8..16].iter().rev().fold(0u64, |sum, byte| sum << 8 | u64::from(*byte));
    if sum != xxh3_64(&bytes[16..]) {
        return Err("is damaged: its checksum does not fit".to_owned());
    }
    let about = bytes[16..20].iter().rev().fold(0usize, |length, byte| length << 8 | usize::from(*byte));
    let body = HEADER_BYTES.saturating_add(about);
    let about = bytes.get(HEADER_BYTES..body).ok_or("is cut short")?;
    let meta = SnapshotMetaV1::decode(about).and_then(SnapshotMeta::try_from);
    Ok((meta.map_err(|error| error.to_string())?, bytes.slice(body..)))
}
