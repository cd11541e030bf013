//! The manifest of a state copy: what one pass sent, so that the next pass sends only what changed. The sending node
//! writes it and reads it; the receiving node keeps its bytes beside the copy and returns them.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use quorate_model::ids::BootId;
use quorate_transport::message::{decode_message, encode_message};
use rustix::fs::{Stat, fstat, fstatfs};
use serde::{Deserialize, Serialize};

use crate::protocol::StateEntry;

/// Files are compared in blocks of this size.
pub(crate) const BLOCK_BYTES: u64 = 1 << 20;
/// Both nodes hold a manifest in memory. A larger one is not sent, and the next pass copies everything.
pub(crate) const MAX_MANIFEST_BYTES: usize = 256 << 20;
/// A manifest travels in parts of this size.
const PART_BYTES: usize = 256 * 1024;

/// Some file systems store times in whole seconds, so a second change soon after the first can leave them as they are.
/// The times of a file that changed less than this before a pass began prove nothing.
pub const CALM_SECONDS: i64 = 2;
/// The other node times out on a silent stream, so a file that takes longer to sync gets no stamp and is read again.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The magic numbers of ext4, XFS, Btrfs and F2FS. On these, the first write through `mmap` after a sync changes the
/// file's times. On tmpfs no such write does, and network or stacked file systems promise nothing.
const FILE_SYSTEMS_WITH_RELIABLE_TIMES: [u32; 4] = [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010];

/// The SHA-256 of each block of a file that holds data, by the block's offset.
pub(crate) type BlockHashes = BTreeMap<u64, [u8; 32]>;

/// Everything that one pass left in the copy.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StateManifest {
    /// The boot in which the stamps were taken. A crash can lose a change of a file's times and keep that of its data.
    pub(crate) boot: Option<BootId>,
    pub(crate) entries: Vec<ManifestEntry>,
}

/// One entry of the copy.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ManifestEntry {
    pub(crate) entry: StateEntry,
    /// Only for a file whose next change is certain to change its stamp.
    pub(crate) stamp: Option<FileStamp>,
    pub(crate) blocks: BlockHashes,
}

impl StateManifest {
    /// Returns `None` for bytes that are no manifest of this release.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode_message(bytes).ok()
    }

    /// Returns no bytes if the manifest is too large.
    pub(crate) fn encode(&self) -> Bytes {
        Some(encode_message(self))
            .filter(|bytes| bytes.len() <= MAX_MANIFEST_BYTES)
            .unwrap_or_default()
            .into()
    }
}

/// Splits an encoded manifest into the parts that are sent.
pub fn split_manifest(manifest: &Bytes) -> impl Iterator<Item = Bytes> {
    manifest.chunks(PART_BYTES).map(|part| manifest.slice_ref(part))
}

/// Appends a part to the manifest that is being received.
pub fn append_manifest_part(manifest: &mut Vec<u8>, part: &[u8]) -> anyhow::Result<()> {
    anyhow::ensure!(
        manifest.len() + part.len() <= MAX_MANIFEST_BYTES,
        "the manifest is larger than {} MiB",
        MAX_MANIFEST_BYTES >> 20
    );
    manifest.extend_from_slice(part);
    Ok(())
}

/// The identity, size and times of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileStamp {
    device: u64,
    inode: u64,
    size: i64,
    modified: (i64, u32),
    /// A program can set the time of modification back, but not this one.
    changed: (i64, u32),
}

impl FileStamp {
    pub(crate) fn of_stat(stat: &Stat) -> Self {
        Self {
            device: stat.st_dev,
            inode: stat.st_ino,
            size: stat.st_size,
            modified: (stat.st_mtime, u32::try_from(stat.st_mtime_nsec).unwrap_or(0)),
            changed: (stat.st_ctime, u32::try_from(stat.st_ctime_nsec).unwrap_or(0)),
        }
    }

    /// Stamps a file before it is read, if every later change is certain to change the stamp. `began` is the second in
    /// which the pass began.
    pub(crate) fn take_if_reliable(file: &File, stat: &Stat, began: i64) -> Option<Self> {
        if stat.st_ctime >= began.saturating_sub(CALM_SECONDS) || !has_reliable_times(file) {
            return None;
        }
        // A write to a mapped page that is dirty already changes no time. The sync makes every page clean.
        sync_in_time(file)?;
        let stamp = Self::of_stat(stat);
        (Self::of_stat(&fstat(file).ok()?) == stamp).then_some(stamp)
    }
}

/// True if the file lies on a file system whose times show every change after a sync.
pub(crate) fn has_reliable_times(file: &File) -> bool {
    let magic = fstatfs(file).ok().and_then(|stat| u32::try_from(stat.f_type).ok());
    magic.is_some_and(|magic| FILE_SYSTEMS_WITH_RELIABLE_TIMES.contains(&magic))
}

fn sync_in_time(file: &File) -> Option<()> {
    let file = file.try_clone().ok()?;
    let (done, result) = mpsc::channel();
    thread::Builder::new().spawn(move || done.send(file.sync_data())).ok()?;
    result.recv_timeout(SYNC_TIMEOUT).ok()?.ok()
}
