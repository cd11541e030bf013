//! The tracked files of one copy: sends the pages that it lacks, and checks what the trace has said about the others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::bail;
use bytes::Bytes;
use quorate_host::beneath::OpenFolder;
use quorate_host::lock::lock;

use super::disk::is_plain_file;
use super::extents::{list_data, write_back};
use super::ledger::FileLedger;
use super::marks::{BlockMark, compare_pages, fits_block};
use super::pages::{ALL_PAGES, PAGE_BYTES, PageMask, PageRun, PageSet, list_runs};
use super::trace::SharedTrace;
use super::{Untraced, WriteTracker};
use crate::blocks::{BLOCK_BYTES, STEP_BYTES};
use crate::index::{BlockHashes, CopyIndex, LeafId};
use crate::pace::Pace;
use crate::stamps::{FileStamp, sync_in_time};
use crate::steps::{StepSink, TreeStep};
use crate::tuning::Tuning;
use crate::walk::WalkPurpose;

/// A smaller file is hashed in a millisecond.
const BUSY_FROM_BYTES: u64 = 256 << 10;
/// So many pages are read under one lock, for which the freeze of another copy may have to wait.
const BATCH_PAGES: u32 = 128;
/// A change can be read before its write has completed. On a disk that is never idle, the event gets this long.
const EVENT_PATIENCE: Duration = Duration::from_secs(30);
const IDLE_LOOKS: u32 = 10;
/// A comparison asks for explanations this often, before later writes to the same pages can supply false ones.
const EXPLAIN_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct TrackedFiles {
    pub(super) tracker: Arc<WriteTracker>,
    tuning: Tuning,
    /// The files whose copies rest on the trace.
    pub(super) traced: BTreeMap<LeafId, TracedFile>,
    /// Why a large file was read in full.
    pub(crate) obstacle: Option<Untraced>,
    new_leaves: BTreeSet<LeafId>,
    buffer: Vec<u8>,
}

pub(super) struct TracedFile {
    file: File,
    device: u64,
    ledger: Arc<Mutex<FileLedger>>,
    trace: SharedTrace,
    /// The ledger's count when the file was sent.
    gaps: u64,
}

/// Which of the pages that the trace calls unchanged are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Comparison {
    None,
    /// Those whose turn has come, and all of a file that is new to the copy.
    InTurn,
    All,
}

/// A file that a walk is about to send.
pub(crate) struct FileVisit<'a> {
    pub(crate) leaf: LeafId,
    pub(crate) file: &'a File,
    pub(crate) folder: &'a OpenFolder,
    pub(crate) stamp: FileStamp,
    pub(crate) earlier: &'a [(u64, BlockMark)],
    pub(crate) purpose: WalkPurpose,
    /// False if no pass has completed the copy of this file.
    pub(crate) has_stamp: bool,
    pub(crate) is_busy: bool,
    /// True if any later change of the file changes its stamp.
    pub(crate) is_proof: bool,
}

impl TrackedFiles {
    pub(crate) fn new(tracker: Arc<WriteTracker>, tuning: Tuning) -> Self {
        Self {
            tracker,
            tuning,
            traced: BTreeMap::new(),
            obstacle: None,
            new_leaves: BTreeSet::new(),
            buffer: Vec::new(),
        }
    }

    pub(crate) fn relies_on_trace(&self) -> bool {
        !self.traced.is_empty()
    }

    /// How often the traced files had to be read in full.
    pub(crate) fn count_gaps(&self) -> u64 {
        self.traced.values().map(|traced| traced.gaps).sum()
    }

    /// The files that have to be compared in full before the copy counts.
    pub(crate) fn list_new_leaves(&self) -> impl Iterator<Item = LeafId> {
        self.traced.keys().copied().filter(|leaf| self.new_leaves.contains(leaf))
    }

    /// Returns the file's marks and whether its stamp is a proof, or `None` if it is not tracked and nothing was sent.
    pub(crate) fn send_file(
        &mut self,
        visit: &FileVisit<'_>,
        send: &mut StepSink<'_>,
    ) -> anyhow::Result<Option<(BlockHashes, bool)>> {
        let FileVisit { file, stamp, .. } = *visit;
        self.traced.remove(&visit.leaf);

        let Some(ledger) = self.choose_ledger(visit) else { return Ok(None) };
        self.new_leaves.extend((!visit.has_stamp).then_some(visit.leaf));
        let trace = self.choose_trace(visit)?;
        if trace.is_some() && visit.purpose != WalkPurpose::HashesOnly {
            // The look does this too, but under the lock, and without a sign of life for the other node.
            sync_in_time(file, write_back, send)?;
        }
        lock(&ledger).look(file, trace.as_ref())?;
        let mut cursor = FileCursor::new(visit);
        while !cursor.is_done {
            let steps = cursor.read_batch(&mut lock(&ledger), file, &mut self.buffer)?;
            steps.into_iter().try_for_each(&mut *send)?;
        }
        let Some(trace) = trace else { return Ok(Some((cursor.marks, visit.is_proof))) };
        let known = lock(&ledger);
        let calm_at = (stamp.changed.0 + self.tuning.calm_seconds, stamp.changed.1);
        let is_read = |(block, mark): &(u64, BlockMark)| {
            known.blocks.get(block).is_some_and(|record| record.read_at > calm_at && record.mark == *mark)
        };
        let is_proof = visit.is_proof && known.unexplained.is_empty() && cursor.marks.iter().all(is_read);
        if !is_proof {
            let traced = TracedFile {
                file: file.try_clone()?,
                device: stamp.inode.0,
                ledger: ledger.clone(),
                trace,
                gaps: known.gaps,
            };
            self.traced.insert(visit.leaf, traced);
        }
        Ok(Some((cursor.marks, is_proof)))
    }

    fn choose_ledger(&self, visit: &FileVisit<'_>) -> Option<Arc<Mutex<FileLedger>>> {
        let is_last = visit.purpose == WalkPurpose::Last;
        if visit.stamp.size < BUSY_FROM_BYTES || (is_last && visit.earlier.is_empty()) {
            return None;
        }
        let is_worth_one = !is_last && (visit.is_busy || visit.stamp.size >= self.tuning.large_from_bytes);
        match self.tracker.find_ledger(&visit.stamp) {
            None if is_worth_one => self.tracker.create_ledger(&visit.stamp, visit.is_busy),
            found => found,
        }
    }

    fn choose_trace(&mut self, visit: &FileVisit<'_>) -> io::Result<Option<SharedTrace>> {
        if visit.stamp.size < self.tuning.large_from_bytes {
            return Ok(None);
        }
        let may_start = matches!(visit.purpose, WalkPurpose::BeforePass | WalkPurpose::BeforeFreeze);
        let is_beside_folder = visit.folder.stat()?.st_dev == visit.stamp.inode.0;
        self.obstacle = match self.tracker.find_trace(visit.folder, may_start) {
            Ok(trace) if is_beside_folder && is_plain_file(visit.file) => return Ok(Some(trace)),
            Ok(_) => Some(Untraced::UnusualFile),
            Err(why) => Some(why),
        };
        Ok(None)
    }

    /// Fails if a page that was read has changed without an event. `keep_alive` is called often.
    pub(crate) fn check(
        &mut self,
        index: &CopyIndex,
        comparison: Comparison,
        keep_alive: &mut dyn FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.traced.retain(|leaf, _| !index.leaves[*leaf].names.is_empty());
        let mut pace = Pace::begin();
        for (leaf, traced) in &self.traced {
            let began = Instant::now();
            let is_whole = comparison == Comparison::All || self.new_leaves.contains(leaf);
            let due = match comparison {
                Comparison::None => Vec::new(),
                Comparison::InTurn | Comparison::All => {
                    traced.list_due_blocks(is_whole, self.tuning.compare_within)
                }
            };
            let mut explained_at = began;
            let mut is_sound = true;
            for &block in &due {
                traced.read_block(block, &mut self.buffer)?;
                if explained_at.elapsed() >= EXPLAIN_INTERVAL {
                    is_sound = traced.await_explanations(keep_alive)?;
                    explained_at = Instant::now();
                }
                if !is_sound {
                    break;
                }
                keep_alive()?;
                pace.rest();
            }
            if !(is_sound && traced.await_explanations(keep_alive)?) {
                bail!(self.tracker.distrust_file(&index.path_of(*leaf)));
            }
            let Some(last) = due.last() else { continue };
            let mut ledger = lock(&traced.ledger);
            // A gap explains every difference, so the comparison has shown nothing.
            if ledger.gaps == traced.gaps {
                ledger.compared = Some((began, last + BLOCK_BYTES));
            } else if is_whole {
                self.tracker.suspend_trace(traced.device);
                bail!("the copy could not be checked, because {}", Untraced::LostEvents);
            }
        }
        match self.tracker.missed_write() {
            Some(missed) if self.relies_on_trace() => bail!(missed),
            Some(_) | None => Ok(()),
        }
    }
}

impl TracedFile {
    /// All blocks, or as many as it takes to get through the file once in `period`.
    fn list_due_blocks(&self, is_whole: bool, period: Duration) -> Vec<u64> {
        let ledger = lock(&self.ledger);
        let (share, next) = match ledger.compared {
            Some((at, next)) if !is_whole => (at.elapsed().div_duration_f64(period), next),
            Some(_) | None => (1.0, 0),
        };
        let count = (ledger.blocks.len() as f64 * share).ceil() as usize;
        let in_turn = ledger.blocks.range(next..).chain(ledger.blocks.range(..next));
        in_turn.take(count).map(|(block, _)| *block).collect()
    }

    fn read_block(&self, block: u64, buffer: &mut Vec<u8>) -> io::Result<()> {
        let mut ledger = lock(&self.ledger);
        if ledger.blocks.contains_key(&block) {
            ledger.read(&self.file, &PageSet([(block, ALL_PAGES)].into()), false, buffer)?;
        }
        Ok(())
    }

    /// Returns false if a change that has been seen so far gets no event.
    fn await_explanations(&self, keep_alive: &mut dyn FnMut() -> anyhow::Result<()>) -> anyhow::Result<bool> {
        let began = Instant::now();
        let is_explained = || lock(&self.ledger).unexplained.iter().all(|change| change.seen_at > began);
        let mut idle_looks = 0;
        while !is_explained() {
            // One look at an idle disk finds every event. But a hole that is being punched shows in the map later.
            if idle_looks >= IDLE_LOOKS {
                return Ok(false);
            }
            idle_looks +=
                u32::from(!lock(&self.trace).disk.may_be_writing() || began.elapsed() > EVENT_PATIENCE);
            lock(&self.ledger).look(&self.file, Some(&self.trace))?;
            if !is_explained() {
                keep_alive()?;
                thread::sleep(Duration::from_millis(50));
            }
        }
        Ok(true)
    }
}

/// How far one file has been sent. Between two batches, another copy may look at the file and change its ledger.
struct FileCursor<'a> {
    earlier: &'a [(u64, BlockMark)],
    /// Without a limit, a growing file would never end. It lies between two blocks, because a mark covers a whole one.
    limit: u64,
    at: u64,
    marks: BlockHashes,
    steps: Vec<TreeStep>,
    is_frozen: bool,
    is_done: bool,
}

impl<'a> FileCursor<'a> {
    fn new(visit: &FileVisit<'a>) -> Self {
        let limit = visit.stamp.size.next_multiple_of(BLOCK_BYTES);
        let marks = Vec::with_capacity(visit.earlier.len());
        let is_frozen = matches!(visit.purpose, WalkPurpose::HashesOnly | WalkPurpose::Last);
        Self { earlier: visit.earlier, limit, at: 0, marks, steps: Vec::new(), is_frozen, is_done: false }
    }

    /// What the copy has of a block. Blocks are asked for in order.
    fn take_earlier(&mut self, block: u64) -> Option<&'a BlockMark> {
        while let [(offset, mark), rest @ ..] = self.earlier
            && *offset <= block
        {
            self.earlier = rest;
            if *offset == block {
                return Some(mark);
            }
        }
        None
    }

    fn read_batch(
        &mut self,
        ledger: &mut FileLedger,
        file: &File,
        buffer: &mut Vec<u8>,
    ) -> io::Result<Vec<TreeStep>> {
        let mut blocks = Vec::new();
        let mut wanted = PageSet::default();
        let mut count = 0;
        self.is_done = true;
        for (&block, record) in ledger.blocks.range(self.at..self.limit) {
            if count >= BATCH_PAGES {
                self.is_done = false;
                break;
            }
            let earlier = self.take_earlier(block);
            blocks.push((block, earlier, self.earlier));
            let lacking = if earlier == Some(&record.mark) {
                0
            } else {
                let version = earlier.and_then(|mark| ledger.hasher.read_version(mark));
                version.map_or(ALL_PAGES, |version| record.find_newer_pages(version))
            };
            if lacking | record.stale != 0 {
                wanted.0.insert(block, lacking | record.stale);
                count += (lacking | record.stale).count_ones();
            }
        }
        let runs = ledger.read(file, &wanted, self.is_frozen, buffer)?;
        let mut runs = runs.iter().peekable();
        for ((block, earlier, following), (_, record)) in
            blocks.into_iter().zip(ledger.blocks.range(self.at..))
        {
            self.add_hole(block);
            while let Some(run) = runs.next_if(|run| run.block == block) {
                let lacking = match earlier.map(|mark| (mark, ledger.hasher.read_version(mark))) {
                    Some((_, Some(version))) => record.find_newer_pages(version),
                    Some((mark, None)) if fits_block(mark, run.bytes) => 0,
                    Some(_) => compare_pages(following, block, run.bytes).unwrap_or(ALL_PAGES),
                    None => ALL_PAGES,
                };
                self.add_pages(ledger, run, lacking);
            }
            self.add_kept(ledger.length.min(block + BLOCK_BYTES));
            self.marks.push((block, record.mark));
        }
        if self.is_done {
            self.add_hole(ledger.length.min(self.limit));
        }
        Ok(std::mem::take(&mut self.steps))
    }

    fn add_pages(&mut self, ledger: &FileLedger, run: &PageRun<'_>, pages: PageMask) {
        let first = run.offset();
        let offset_of =
            |page: usize| (run.block + page as u64 * PAGE_BYTES).clamp(first, first + run.bytes.len() as u64);
        let ranges = list_runs(pages).map(|pages| offset_of(pages.start)..offset_of(pages.end));
        for range in ranges.filter(|range| !range.is_empty()) {
            self.add_kept(range.start);
            for Range { start, end } in list_data(&ledger.extents, range.clone()) {
                self.add_hole(start);
                let parts = run.bytes[(start - first) as usize..(end - first) as usize].chunks(STEP_BYTES);
                self.steps.extend(parts.map(|part| TreeStep::Bytes(Bytes::copy_from_slice(part))));
                self.at = end;
            }
            self.add_hole(range.end);
        }
    }

    fn add_hole(&mut self, end: u64) {
        if end > self.at {
            self.steps.push(TreeStep::Hole(end - self.at));
            self.at = end;
        }
    }

    fn add_kept(&mut self, end: u64) {
        match self.steps.last_mut() {
            _ if end == self.at => {}
            Some(TreeStep::Kept(count)) => *count += end - self.at,
            Some(_) | None => self.steps.push(TreeStep::Kept(end - self.at)),
        }
        self.at = end;
    }
}
