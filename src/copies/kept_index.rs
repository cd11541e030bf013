//! What the source keeps from one standby copy to the next, so that a copy costs what has changed.
//!
//! An index is found by the id of its manifest, so it says exactly what that manifest would. A copy takes it away and
//! returns it only on success. After any failure, the standby sends its manifest and every entry is looked at.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_host::beneath::OpenFolder;
use quorate_host::lock::lock;
use quorate_model::ids::Token;

use crate::index::CopyIndex;
use crate::links::find_real_path;
use crate::manifest::{ManifestId, encode_manifest};
use crate::protocol::CopyFormat;
use crate::sent_manifest::SentManifest;
use crate::watcher::FolderWatcher;

/// The records of removed entries stay in an index. It is built anew when they outnumber a quarter of the others by this.
const SPARE_RECORDS: u64 = 20_000;

pub struct KeptIndex {
    pub(crate) index: CopyIndex,
    pub(crate) chain: SentManifest,
    pub(crate) walk_number: u32,
    pub(crate) watch: Option<KeptWatch>,
}

/// The watches of a tree, which have been in place since its last freeze.
pub(crate) struct KeptWatch {
    pub(crate) watcher: FolderWatcher,
    /// The inodes that were open then. Their events may go to a name that is gone.
    pub(crate) open_files: HashSet<u64>,
    pub(crate) mounts: Vec<u8>,
    /// When the last walk over every entry began.
    pub(crate) compared_at: Instant,
}

/// The kernel's lines for the mounts at and below a folder. Mounting causes no event.
pub(crate) fn list_mounts(root: &OpenFolder) -> Option<Vec<u8>> {
    let mut escaped = Vec::new();
    for &byte in find_real_path(root).ok()?.as_os_str().as_bytes() {
        match byte {
            b' ' | b'\t' | b'\n' | b'\\' => escaped.extend(format!("\\{byte:03o}").bytes()),
            _ => escaped.push(byte),
        }
    }
    let table = std::fs::read("/proc/self/mountinfo").ok()?;
    let below = table.split(|byte| *byte == b'\n').filter(|line| {
        line.split(|byte| *byte == b' ').nth(4).is_some_and(|path| path.starts_with(&escaped))
    });
    Some(below.flatten().copied().collect())
}

fn hash_value(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl KeptIndex {
    /// A manifest of the copy whose stamps prove nothing.
    pub fn into_manifest(self) -> Bytes {
        encode_manifest(&self.index, None, CopyFormat::Steps)
    }

    /// A hash of what the copy holds. Unlike the manifest's id, it does not depend on the copies before it.
    pub fn fingerprint(&self) -> u64 {
        let folders =
            self.index.folders.iter().enumerate().filter(|(id, folder)| *id == 0 || folder.place.is_some());
        let folders = folders.map(|(_, folder)| match folder.proof {
            Some(stamp) => hash_value((stamp.inode.1, stamp.changed)),
            None => hash_value(Vec::from_iter(folder.entries.keys())),
        });
        let leaves = self.index.leaves.iter().filter_map(|leaf| {
            let stamp = leaf.stamp?;
            Some(hash_value((stamp.inode.1, stamp.changed, (!leaf.is_proof).then_some(&leaf.blocks))))
        });
        folders.chain(leaves).fold(0, u64::wrapping_add)
    }

    fn is_worn(&self) -> bool {
        let entries = self.index.count_entries();
        (self.index.leaves.len() + self.index.folders.len()) as u64 > entries + entries / 4 + SPARE_RECORDS
    }
}

/// The indexes of one slot's standby copies.
#[derive(Default)]
pub struct KeptIndexes {
    /// Oldest first, each with its generation and the time when it was kept.
    all: Mutex<Vec<(Token, Instant, KeptIndex)>>,
    /// True once a file was seen to change without an event. Each copy then compares all stamps. This outlasts the
    /// indexes, because the copy that finds such a change may fail, and other standbys have to learn of it.
    pub(crate) has_missed: Arc<AtomicBool>,
}

impl KeptIndexes {
    pub fn take(&self, generation: Token, id: ManifestId) -> Option<KeptIndex> {
        let mut all = lock(&self.all);
        all.retain(|(of, ..)| *of == generation);
        let position = all.iter().position(|(.., kept)| kept.chain.id == id)?;
        Some(all.remove(position).2)
    }

    pub fn keep(&self, generation: Token, kept: KeptIndex) {
        if !kept.is_worn() {
            lock(&self.all).push((generation, Instant::now(), kept));
        }
    }

    /// Keeps the `most` newest, as far as they are younger than `lifetime`.
    pub fn prune(&self, most: usize, lifetime: Duration) {
        let mut all = lock(&self.all);
        all.retain(|(_, since, _)| since.elapsed() < lifetime);
        let surplus = all.len().saturating_sub(most);
        all.drain(..surplus);
    }
}
