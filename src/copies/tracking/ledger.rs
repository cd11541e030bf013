//! What is known of each page of one file: its hash when it was last read, the version at which that hash changed, and
//! whether it may have changed since. Any number of copies of any age can be brought up to date from it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use quorate_host::lock::lock;

use super::extents::{Extent, list_data, list_moved, list_moved_within, map_extents, seek_extents};
use super::marks::{BlockMark, PageHasher, PageHashes};
use super::pages::{ALL_PAGES, PAGE_BYTES, PAGES_PER_BLOCK, PageMask, PageRun, PageSet, read_pages};
use super::trace::SharedTrace;
use crate::blocks::BLOCK_BYTES;
use crate::stamps::{FileTime, earliest_next_time};

pub(super) struct FileLedger {
    pub(super) hasher: PageHasher,
    /// The length and the extents at the last look.
    pub(super) length: u64,
    pub(super) extents: Arc<Vec<Extent>>,
    /// The blocks that hold data, by their offsets.
    pub(super) blocks: BTreeMap<u64, Box<BlockRecord>>,
    /// Pages that have changed without an event so far, and when that was seen. The event may still come.
    pub(super) unexplained: Vec<UnexplainedChange>,
    /// How many looks could not rely on the trace.
    pub(super) gaps: u64,
    /// When the last comparison began, and the block at which the next one does. `None` before the first.
    pub(super) compared: Option<(Instant, u64)>,
    is_traced: bool,
    version: u32,
}

pub(super) struct BlockRecord {
    pub(super) stale: PageMask,
    pub(super) mark: BlockMark,
    /// When all of it was last read from the disk.
    pub(super) read_at: FileTime,
    hashes: PageHashes,
    versions: [u32; PAGES_PER_BLOCK],
}

pub(super) struct UnexplainedChange {
    block: u64,
    pages: PageMask,
    pub(super) seen_at: Instant,
}

impl BlockRecord {
    fn unread() -> Box<Self> {
        Box::new(Self {
            stale: ALL_PAGES,
            mark: BlockMark::default(),
            read_at: (0, 0),
            hashes: [[0; 8]; PAGES_PER_BLOCK],
            versions: [0; PAGES_PER_BLOCK],
        })
    }

    pub(super) fn find_newer_pages(&self, version: u32) -> PageMask {
        self.versions.iter().rev().fold(0, |mask, own| mask << 1 | PageMask::from(*own > version))
    }
}

impl FileLedger {
    pub(super) fn new(hasher: PageHasher) -> Self {
        Self {
            hasher,
            length: 0,
            extents: Arc::default(),
            blocks: BTreeMap::new(),
            unexplained: Vec::new(),
            gaps: 0,
            compared: None,
            is_traced: false,
            version: 0,
        }
    }

    /// Marks every page as stale that may have changed since the last look.
    pub(super) fn look(&mut self, file: &File, trace: Option<&SharedTrace>) -> io::Result<()> {
        // After years, the versions run out. Under another seed, the old marks count as those of another ledger.
        if self.version > u32::MAX / 2
            && let Some(hasher) = PageHasher::draw()
        {
            *self = Self { gaps: self.gaps, ..Self::new(hasher) };
        }
        let length = file.metadata()?.len();
        // A disk that takes no more writes is a reason to move the data, which needs neither a write-back nor a map.
        let mapped = trace.and_then(|_| map_extents(file, length).ok());
        let trace = trace.filter(|_| mapped.is_some());
        let extents = Arc::new(mapped.map_or_else(|| seek_extents(file, length), Ok)?);
        let id = u64::from_le_bytes(self.hasher.seed);
        let written = trace.and_then(|trace| lock(trace).take_written(id, &extents));
        let mut changed = written.unwrap_or_else(|| {
            self.gaps += 1;
            PageSet(self.blocks.keys().map(|block| (*block, ALL_PAGES)).collect())
        });
        for range in list_moved(&self.extents, &extents) {
            changed.add_range(range);
        }
        if length != self.length {
            // The hash of a page covers its length, even in a hole. Blocks that lie wholly beyond have moved.
            let end = length.min(self.length);
            changed.add_range(end..end.next_multiple_of(BLOCK_BYTES));
        }
        for (&block, &pages) in &changed.0 {
            if list_data(&extents, block..block + BLOCK_BYTES).next().is_some() {
                self.blocks.entry(block).or_insert_with(BlockRecord::unread).stale |= pages;
            } else {
                self.blocks.remove(&block);
            }
        }
        self.unexplained.retain_mut(|change| {
            change.pages &= !changed.0.get(&change.block).unwrap_or(&0);
            change.pages != 0
        });
        self.length = length;
        self.extents = extents;
        self.is_traced = trace.is_some();
        Ok(())
    }

    /// Reads pages and records their hashes. Returns the contents that those hashes stand for.
    pub(super) fn read<'a>(
        &mut self,
        file: &File,
        wanted: &PageSet,
        is_frozen: bool,
        buffer: &'a mut Vec<u8>,
    ) -> io::Result<Vec<PageRun<'a>>> {
        let began = earliest_next_time();
        let mut runs = read_pages(file, &self.extents, wanted, self.is_traced, buffer)?;
        // A range that has moved since the look may be back in its sectors by the next, so it stays stale.
        let mut moved = PageSet::default();
        if self.is_traced
            && !is_frozen
            && let Some((first, last)) = runs.first().zip(runs.last())
        {
            let end = self.length.min(last.offset() + last.bytes.len() as u64);
            for range in list_moved_within(file, &self.extents, first.offset()..end) {
                moved.add_range(range);
            }
        }
        self.version += 1;
        for run in &mut runs {
            self.fit_to_map(run);
            self.record_run(run, moved.0.get(&run.block).copied().unwrap_or(0), began);
        }
        Ok(runs)
    }

    /// Drops what was written since the last look beyond the end or into a hole. If that became a hole again before
    /// the next look, nothing would show the change.
    fn fit_to_map(&self, run: &mut PageRun<'_>) {
        let start = run.offset();
        let length = self.length.saturating_sub(start).min(run.bytes.len() as u64);
        run.bytes = &mut std::mem::take(&mut run.bytes)[..length as usize];
        let mut at = 0;
        for data in list_data(&self.extents, start..start + length) {
            run.bytes[at..(data.start - start) as usize].fill(0);
            at = (data.end - start) as usize;
        }
        run.bytes[at..].fill(0);
    }

    fn record_run(&mut self, run: &PageRun<'_>, moved: PageMask, began: FileTime) {
        let record = self.blocks.entry(run.block).or_insert_with(BlockRecord::unread);
        let mut contents = run.bytes.chunks(PAGE_BYTES as usize);
        let mut read = 0;
        let mut changed = 0;
        for page in run.pages.clone() {
            let hash = contents.next().map_or([0; 8], |bytes| self.hasher.hash(bytes));
            read |= 1 << page;
            if hash != record.hashes[page] {
                changed |= 1 << page;
                record.hashes[page] = hash;
                record.versions[page] = self.version;
            }
        }
        if changed != 0 {
            record.mark = self.hasher.build_mark(self.version, &record.hashes);
        }
        if run.filled < run.bytes.len() {
            // The file was truncated after the last look.
            record.stale |= read;
            return;
        }
        let pages = changed & !record.stale & !moved;
        record.stale = (record.stale & !read) | moved;
        if self.is_traced && pages != 0 {
            self.unexplained.push(UnexplainedChange { block: run.block, pages, seen_at: Instant::now() });
        }
        if self.is_traced && read == ALL_PAGES {
            record.read_at = began;
        }
    }
}
