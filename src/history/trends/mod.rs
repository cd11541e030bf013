//! The week of graphs on a node's disk: one file for each block, and one for the marks.
//!
//! A new block is in answers at once, and stays in memory until it is saved. Saving holds no lock that a query needs, so
//! a slow or full disk delays no answer. All methods but `new` may wait for the disk.

mod files;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use quorate_host::atomic_file::Durability;
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_model::ids::NodeId;
use quorate_trends::{
    TrendBlock, TrendBlockId, TrendIndex, TrendMark, TrendMarks, TrendQuery, Trends, sum_blocks,
};

/// The name of the folder in a node's data directory.
pub const FOLDER: &str = "trends";
/// While the disk takes nothing, the oldest unsaved blocks beyond this size are forgotten.
const MAX_UNSAVED_BYTES: usize = 16 << 20;

/// What [`TrendStore::save`] writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrendSaving {
    OwnBlocks,
    Everything,
}

pub struct TrendStore {
    folder: PathBuf,
    run: u64,
    content: OnceLock<Mutex<TrendContent>>,
    /// The marks as they were last saved. This lock is held while saving, and is taken before that of the content.
    saved_marks: Mutex<Arc<TrendMarks>>,
}

#[derive(Default)]
struct TrendContent {
    index: TrendIndex,
    unsaved: BTreeMap<TrendBlockId, Arc<[u8]>>,
    unsaved_bytes: usize,
    files: BTreeSet<TrendBlockId>,
    marks: Arc<TrendMarks>,
    /// How often blocks were lost that other nodes may still have.
    losses: u64,
    has_overflowed: bool,
}

impl TrendContent {
    fn load(folder: &Path) -> Self {
        let mut content = Self { marks: Arc::new(files::read_marks(folder)), ..Self::default() };
        for head in files::read_heads(folder) {
            content.files.insert(head.id);
            content.index.insert(head, cluster_now());
        }
        content
    }

    fn read_range(&self, folder: &Path, id: TrendBlockId, range: Range<usize>) -> io::Result<Vec<u8>> {
        match self.unsaved.get(&id) {
            Some(bytes) => Ok(bytes.get(range).unwrap_or_default().to_vec()),
            None => files::read_range(&files::block_path(folder, id), range),
        }
    }

    fn free_memory(&mut self, id: TrendBlockId) {
        self.unsaved_bytes -= self.unsaved.remove(&id).map_or(0, |bytes| bytes.len());
    }

    fn forget_damaged(&mut self, id: TrendBlockId) {
        self.index.remove(id);
        self.free_memory(id);
        self.losses += 1;
    }

    /// A replaced file is needed until its replacement is saved.
    fn is_file_needed(&self, id: TrendBlockId) -> bool {
        self.index.find_container(id).is_some_and(|kept| kept == id || self.unsaved.contains_key(&kept))
    }
}

impl TrendStore {
    /// `run` is the random number under which this process records. The folder is read at the first use.
    pub fn new(data_dir: &Path, run: u64) -> Self {
        Self { folder: data_dir.join(FOLDER), run, content: OnceLock::new(), saved_marks: Mutex::default() }
    }

    pub fn run(&self) -> u64 {
        self.run
    }

    fn lock_content(&self) -> MutexGuard<'_, TrendContent> {
        lock(self.content.get_or_init(|| Mutex::new(TrendContent::load(&self.folder))))
    }

    /// Returns true if so much is unsaved that the caller should save now.
    pub fn add_blocks(&self, blocks: impl IntoIterator<Item = TrendBlock>) -> bool {
        let now = cluster_now();
        let mut content = self.lock_content();
        for TrendBlock { head, bytes } in blocks {
            if content.index.is_wanted(head.id, now) {
                content.unsaved_bytes += bytes.len();
                content.unsaved.insert(head.id, bytes);
                for removed in content.index.insert(head, now) {
                    content.free_memory(removed);
                }
            }
        }
        while content.unsaved_bytes > MAX_UNSAVED_BYTES {
            let Some(oldest) = content.unsaved.keys().next().copied() else { break };
            content.index.remove(oldest);
            content.free_memory(oldest);
            content.has_overflowed = true;
        }
        content.unsaved_bytes > MAX_UNSAVED_BYTES / 8
    }

    pub fn add_marks(&self, marks: Vec<TrendMark>) {
        let mut content = self.lock_content();
        let merged = content.marks.merge(marks);
        if merged != *content.marks {
            content.marks = Arc::new(merged);
        }
    }

    pub fn marks(&self) -> Arc<TrendMarks> {
        self.lock_content().marks.clone()
    }

    /// A number that changes whenever the store may have lost blocks. Other nodes then offer all of theirs again.
    pub fn generation(&self) -> u64 {
        self.run.wrapping_add(self.lock_content().losses)
    }

    /// See [`TrendIndex::is_young`].
    pub fn is_young(&self) -> bool {
        self.lock_content().index.is_young(cluster_now())
    }

    /// See [`TrendIndex::list_added`].
    pub fn list_added(&self, cursor: u64) -> (Vec<TrendBlockId>, u64) {
        self.lock_content().index.list_added(cursor)
    }

    pub fn select_wanted(&self, mut offered: Vec<TrendBlockId>) -> Vec<TrendBlockId> {
        let now = cluster_now();
        let content = self.lock_content();
        offered.retain(|id| content.index.is_wanted(*id, now));
        offered
    }

    /// Returns the end of a node's last sample before a time. Both are in seconds since 1970.
    pub fn find_last_second(&self, node: &NodeId, before: u64) -> Option<u64> {
        let content = self.lock_content();
        let own = content.index.list_heads().filter(|head| head.node == *node);
        own.map(|head| head.until_second).filter(|second| *second < before).max()
    }

    /// Returns this block or the one that has replaced it. Returns `None` if it was dropped or is damaged.
    pub fn read_block(&self, id: TrendBlockId) -> io::Result<Option<TrendBlock>> {
        let mut content = self.lock_content();
        let Some(id) = content.index.find_container(id) else { return Ok(None) };
        let length = content.index.find_head(id).map_or(0, |head| head.count_bytes() as usize);
        let block = TrendBlock::decode(&content.read_range(&self.folder, id, 0..length)?);
        if block.is_none() {
            content.forget_damaged(id);
        }
        Ok(block)
    }

    pub fn answer(&self, query: &TrendQuery) -> io::Result<Trends> {
        let mut content = self.lock_content();
        let read = |id, range| content.read_range(&self.folder, id, range);
        let (trends, damaged) = sum_blocks(query, cluster_now(), &content.index, &content.marks, read)?;
        for id in damaged {
            content.forget_damaged(id);
        }
        Ok(trends)
    }

    /// Writes what is unsaved, and deletes the files that are no longer needed.
    pub fn save(&self, what: TrendSaving) -> io::Result<()> {
        let mut saved_marks = lock(&self.saved_marks);
        let written = self.write_blocks(what);
        self.delete_unneeded_files();
        written?;
        if what == TrendSaving::Everything {
            let marks = self.marks();
            if marks != *saved_marks {
                files::write_marks(&self.folder, &marks)?;
                *saved_marks = marks;
            }
            let mut content = self.lock_content();
            if std::mem::take(&mut content.has_overflowed) {
                content.losses += 1;
            }
        }
        Ok(())
    }

    fn write_blocks(&self, what: TrendSaving) -> io::Result<()> {
        let unsaved = self.lock_content().unsaved.clone();
        for (id, bytes) in unsaved {
            let is_own = id.run == self.run;
            if is_own || what == TrendSaving::Everything {
                // After a power cut, the other nodes send their blocks again.
                let durability = if is_own { Durability::Synced } else { Durability::Unsynced };
                files::write_block(&self.folder, id, &bytes, durability)?;
                let mut content = self.lock_content();
                content.files.insert(id);
                content.free_memory(id);
            }
        }
        Ok(())
    }

    fn delete_unneeded_files(&self) {
        let content = self.lock_content();
        let unneeded: Vec<_> =
            content.files.iter().copied().filter(|id| !content.is_file_needed(*id)).collect();
        drop(content);
        for id in unneeded {
            let path = files::block_path(&self.folder, id);
            if std::fs::remove_file(&path).is_ok() || !path.exists() {
                self.lock_content().files.remove(&id);
            }
        }
    }
}
