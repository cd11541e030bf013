//! Follows the changes of large files, so that a copy costs what was written and not what exists.
//!
//! A `ledger` has a hash for each page of a file, and so knows which pages a copy lacks. Without more, every walk reads
//! the whole file to keep the hashes current. On a `disk` whose writes the kernel's block `trace` reports, it reads
//! only the pages that may have changed.
//!
//! # Safety
//!
//! Each look at a file writes its dirty pages back, maps its `extents`, and then takes the events, in that order. Reads
//! follow, and bypass the page cache. A page counts as unchanged only if both this look and the last one found it in
//! the same sectors, and no write to those has completed in between. The kernel records a completion before it tells
//! the writer. So a look at a frozen instance sees every write that the instance knows to be done. A direct write that
//! is still in flight may be in the copy or not, as after a power cut.
//!
//! A missed write would damage a copy silently, so none of this is taken on trust:
//!
//! - A trace is used only after it has reported exactly the writes to a probe file.
//! - At each look, the events have to add up to the disk's own count of written sectors, and the buffer must not have
//!   overrun. Otherwise every page is read again. Ledgers are never stored, so the same holds after a restart.
//! - At each look, a logical `volume` has to lie where it did at the probe. Otherwise its trace ends.
//! - Each working member of a RAID 1 (`mirror`) is probed and counted by itself. The trace ends when a member fails,
//!   is added or resynchronises, and the next one starts only when the working members are in sync.
//! - The `sender` reads pages that the trace calls unchanged: all of them before a backup or a first copy counts, and
//!   some for each later copy. The source of a move is compared afterwards (`moves`). A difference that no event
//!   explains fails the copy, and switches the trace off until an operator removes the record of it.
//! - A file's times prove nothing until all of it has been read after its last change, so no error outlives a round
//!   of comparisons.
//!
//! Only the comparisons notice a change that no write to this disk has made: one by another host, or a range that
//! gets its old sectors back, as from a clone, in the moment between a read and the map that follows it.

mod disk;
mod extents;
mod ledger;
pub(crate) mod marks;
mod mirror;
mod moves;
mod pages;
mod queued_reads;
pub(crate) mod sender;
#[cfg(test)]
mod tests;
mod trace;
mod trace_buffer;
mod volume;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fmt, fs, io};

use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::beneath::{OpenFolder, show_path};
use quorate_host::lock::lock;

pub use self::disk::Untraced;
use self::ledger::FileLedger;
use self::trace::{DiskTrace, SharedTrace};
pub use self::trace_buffer::remove_abandoned_buffers;
use crate::stamps::{FileStamp, InodeId};

/// In the data directory: names the file in which the trace has missed a write.
const MISSED_WRITE_FILE: &str = "missed-write";
/// A trace ends, and a ledger may make way for another, if no copy has used it for this long.
const IDLE_AFTER: Duration = Duration::from_secs(15 * 60);
/// A disk that could not be traced is tried again after this time.
const RETRY_AFTER: Duration = Duration::from_secs(2 * 60);
/// A copy holds a descriptor for each busy file.
const MAX_LEDGERS: usize = 1_024;
/// Files that are not being written get a ledger only while all ledgers cover less than this, which takes 30 MiB.
const QUIET_BUDGET_BYTES: u64 = 32 << 30;

/// What one node knows of its large files. All its copies share it.
pub struct WriteTracker {
    data_dir: PathBuf,
    is_trace_allowed: bool,
    missed_write: Mutex<Option<MissedWrite>>,
    ledgers: Mutex<HashMap<InodeId, LedgerEntry>>,
    traces: Mutex<HashMap<u64, TraceEntry>>,
}

struct LedgerEntry {
    ledger: Arc<Mutex<FileLedger>>,
    size: u64,
    used_at: Instant,
}

struct TraceEntry {
    trace: Result<SharedTrace, Untraced>,
    expires_at: Instant,
}

/// The error of a copy for which the trace has called a changed range unchanged.
#[derive(Debug, Clone)]
pub struct MissedWrite {
    /// The file and the kind of copy, in words.
    pub place: String,
    is_recorded: bool,
}

impl fmt::Display for MissedWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the trace of the disk has missed a write to {}, and is switched off now", self.place)
    }
}

impl std::error::Error for MissedWrite {}

impl WriteTracker {
    pub fn new(data_dir: &Path, is_trace_allowed: bool) -> Arc<Self> {
        let place = match fs::read_to_string(data_dir.join(MISSED_WRITE_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some(read.unwrap_or_else(|_| "an unknown file".to_owned())),
        };
        Arc::new(Self {
            data_dir: data_dir.to_owned(),
            is_trace_allowed,
            missed_write: Mutex::new(place.map(|place| MissedWrite { place, is_recorded: true })),
            ledgers: Mutex::default(),
            traces: Mutex::default(),
        })
    }

    pub fn missed_write(&self) -> Option<MissedWrite> {
        lock(&self.missed_write).clone()
    }

    /// The file that an operator removes to acknowledge a missed write.
    pub fn missed_write_path(&self) -> PathBuf {
        self.data_dir.join(MISSED_WRITE_FILE)
    }

    /// Tries to trace the disk that holds this folder.
    pub fn check_folder(&self, folder: &OpenFolder) -> Result<(), Untraced> {
        self.find_trace(folder, true).map(drop)
    }

    /// Why the disk that holds this folder is not traced, as far as that is known without starting a trace.
    pub fn explain_untraced(&self, folder: &OpenFolder) -> Option<Untraced> {
        let device = folder.stat().ok()?.st_dev;
        let known = lock(&self.traces).get(&device).map(|entry| entry.trace.as_ref().err().cloned());
        self.check_allowed().err().or_else(|| known.unwrap_or_else(|| disk::find_disk(folder).err()))
    }

    /// Ends idle and outdated traces, and notices that a missed write was acknowledged. Call it every few seconds.
    pub fn tidy_up(&self) {
        let is_over = |_: &u64, entry: &mut TraceEntry| {
            let is_in_use = entry.trace.as_ref().is_ok_and(|trace| Arc::strong_count(trace) > 1);
            let is_outdated = entry.trace.as_ref().is_ok_and(|trace| lock(trace).is_outdated);
            is_outdated || (!is_in_use && entry.expires_at <= Instant::now())
        };
        // The kernel takes a while to end a trace, and a freeze must not wait for the lock meanwhile.
        let ended: Vec<_> = lock(&self.traces).extract_if(is_over).collect();
        drop(ended);
        match self.missed_write() {
            Some(missed) if !missed.is_recorded => drop(self.distrust(missed.place)),
            Some(_) if matches!(self.missed_write_path().try_exists(), Ok(false)) => {
                self.forget_damaged_moves();
                *lock(&self.missed_write) = None;
            }
            Some(_) | None => {}
        }
    }

    pub fn end_traces(&self) {
        let ended = std::mem::take(&mut *lock(&self.traces));
        drop(ended);
    }

    fn distrust(&self, place: String) -> MissedWrite {
        // On a full disk, `tidy_up` writes the record later.
        let is_recorded =
            replace_file(&self.missed_write_path(), place.as_bytes(), Durability::Synced).is_ok();
        let missed = lock(&self.missed_write).insert(MissedWrite { place, is_recorded }).clone();
        self.end_traces();
        missed
    }

    fn distrust_file(&self, path: &Path) -> MissedWrite {
        self.distrust(show_path(path))
    }

    fn check_allowed(&self) -> Result<(), Untraced> {
        if self.missed_write().is_some() {
            return Err(Untraced::MissedWrite);
        }
        if !self.is_trace_allowed {
            return Err(Untraced::SwitchedOff);
        }
        Ok(())
    }

    fn find_trace(&self, folder: &OpenFolder, may_start: bool) -> Result<SharedTrace, Untraced> {
        self.check_allowed()?;
        let device = folder.stat()?.st_dev;
        if let Some(entry) = lock(&self.traces).get_mut(&device) {
            if entry.trace.is_ok() {
                entry.expires_at = Instant::now() + IDLE_AFTER;
            }
            return entry.trace.clone();
        }
        if !may_start {
            return Err(Untraced::NotStarted);
        }
        let trace = disk::find_disk(folder).and_then(|disk| DiskTrace::start(disk, folder));
        let kept_for = match &trace {
            Ok(_) => IDLE_AFTER,
            // This ends by itself, and asking again costs no probe.
            Err(Untraced::Resynchronising) => Duration::ZERO,
            Err(_) => RETRY_AFTER,
        };
        let expires_at = Instant::now() + kept_for;
        // Another copy may have started a trace meanwhile. This one then ends after the lock is released.
        lock(&self.traces)
            .entry(device)
            .or_insert(TraceEntry { trace: trace.clone(), expires_at })
            .trace
            .clone()
    }

    /// Makes the next attempts read whole files.
    fn suspend_trace(&self, device: u64) {
        let entry = TraceEntry { trace: Err(Untraced::LostEvents), expires_at: Instant::now() + RETRY_AFTER };
        lock(&self.traces).insert(device, entry);
    }

    fn find_ledger(&self, stamp: &FileStamp) -> Option<Arc<Mutex<FileLedger>>> {
        let mut ledgers = lock(&self.ledgers);
        let entry = ledgers.get_mut(&stamp.inode)?;
        entry.used_at = Instant::now();
        entry.size = stamp.size;
        Some(entry.ledger.clone())
    }

    fn create_ledger(&self, stamp: &FileStamp, is_busy: bool) -> Option<Arc<Mutex<FileLedger>>> {
        let is_crowded = |ledgers: &HashMap<InodeId, LedgerEntry>| {
            let covered = ledgers.values().map(|entry| entry.size).fold(0, u64::saturating_add);
            ledgers.len() >= MAX_LEDGERS / 2 || covered >= QUIET_BUDGET_BYTES
        };
        let mut ledgers = lock(&self.ledgers);
        if is_crowded(&ledgers) {
            ledgers.retain(|_, entry| {
                entry.used_at.elapsed() < IDLE_AFTER || Arc::strong_count(&entry.ledger) > 1
            });
        }
        if ledgers.len() >= MAX_LEDGERS || (!is_busy && is_crowded(&ledgers)) {
            return None;
        }
        let ledger = Arc::new(Mutex::new(FileLedger::new(marks::PageHasher::draw()?)));
        let entry = LedgerEntry { ledger, size: stamp.size, used_at: Instant::now() };
        Some(ledgers.entry(stamp.inode).or_insert(entry).ledger.clone())
    }
}
