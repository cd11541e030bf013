//! Turns the writes to a disk into the written pages of its files, and notices when events are missing.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use quorate_host::beneath::OpenFolder;
use quorate_host::lock::lock;
use rustix::fs::{Mode, OFlags, openat};

use super::disk::{Disk, Untraced};
use super::extents::{Extent, map_extents, write_back};
use super::pages::{PAGE_BYTES, PageSet, aligned, set_direct};
use super::trace_buffer::TraceBuffer;

const DRAIN_INTERVAL: Duration = Duration::from_millis(50);
/// So many writes are kept before they are assigned to all files.
const MAX_RECENT_WRITES: usize = 16_384;
/// Even the smallest buffer that has overrun holds more events than this.
const FEW_EVENTS: usize = 32;

pub(super) type SharedTrace = Arc<Mutex<DiskTrace>>;

pub(super) struct DiskTrace {
    pub(super) disk: Disk,
    pub(super) buffer: TraceBuffer,
    /// True once the file system has been seen in other sectors, or its RAID has changed. No event counts from then on.
    pub(super) is_outdated: bool,
    /// The value of each drive's counter that the events explain.
    explained_sectors: Vec<u64>,
    /// During a probe, only the writes of this drive are assigned to files, so that no other can stand in for it.
    probed_drive: Option<usize>,
    overruns: u64,
    /// In bytes from the start of the file system.
    recent: Vec<Range<u64>>,
    files: HashMap<u64, FollowedFile>,
}

struct FollowedFile {
    /// The map of the last look. A file is followed for as long as its ledger keeps that map.
    extents: Weak<Vec<Extent>>,
    /// How many of the recent writes came before that look.
    seen: usize,
    written: PageSet,
}

impl DiskTrace {
    pub(super) fn start(disk: Disk, folder: &OpenFolder) -> Result<SharedTrace, Untraced> {
        let buffer = TraceBuffer::create(disk.drives.iter().map(|drive| drive.number))?;
        let drives = disk.drives.len();
        let explained_sectors = disk.list_written_sectors()?;
        let trace = Self {
            disk,
            buffer,
            is_outdated: false,
            explained_sectors,
            probed_drive: None,
            overruns: 0,
            recent: Vec::new(),
            files: HashMap::new(),
        };
        let trace = Arc::new(Mutex::new(trace));
        let weak = Arc::downgrade(&trace);
        thread::Builder::new().name("disk-trace".to_owned()).spawn(move || {
            while let Some(trace) = weak.upgrade() {
                lock(&trace).drain();
                drop(trace);
                thread::sleep(DRAIN_INTERVAL);
            }
        })?;
        for drive in 0..drives {
            lock(&trace).probed_drive = Some(drive);
            if !passes_probe(&trace, drive, folder)? {
                return Err(Untraced::ProbeFailed);
            }
        }
        lock(&trace).probed_drive = None;
        Ok(trace)
    }

    /// Returns the pages that were written since the last call for this file, or `None` if they are not known. From
    /// now on, the file has these extents.
    pub(super) fn take_written(&mut self, file: u64, extents: &Arc<Vec<Extent>>) -> Option<PageSet> {
        self.is_outdated |= self.disk.has_mirror_changed();
        self.drain();
        let next = FollowedFile {
            extents: Arc::downgrade(extents),
            seen: self.recent.len(),
            written: PageSet::default(),
        };
        let mut last = self.files.insert(file, next)?;
        last.add_writes(&merge_ranges(&self.recent[last.seen..])).then_some(last.written)
    }

    fn drain(&mut self) {
        let is_complete = matches!(self.collect_events(), Ok(true));
        self.is_outdated |= self.disk.may_have_moved();
        if !is_complete || self.is_outdated {
            self.files.clear();
            self.recent.clear();
            self.overruns = self.buffer.count_overruns().unwrap_or(0);
            self.explained_sectors =
                self.disk.drives.iter().map(|drive| drive.count_written_sectors().unwrap_or(0)).collect();
        }
        if self.recent.len() >= MAX_RECENT_WRITES {
            let recent = std::mem::take(&mut self.recent);
            let all = merge_ranges(&recent);
            self.files.retain(|_, file| match std::mem::take(&mut file.seen) {
                0 => file.add_writes(&all),
                seen => file.add_writes(&merge_ranges(&recent[seen..])),
            });
        }
    }

    /// Returns false if an event is missing.
    fn collect_events(&mut self) -> io::Result<bool> {
        // The kernel records an event before it counts the sectors, so all that are counted here are in the buffer.
        let counts = self.disk.list_written_sectors()?;
        let events = self.buffer.take_events()?;
        let mut adds_up = true;
        for (at, (drive, counted)) in self.disk.drives.iter().zip(counts).enumerate() {
            let explained = &mut self.explained_sectors[at];
            let has_counter_restarted = counted < *explained;
            for event in events.iter().filter(|event| event.drive == drive.number) {
                *explained += if event.is_discard { 0 } else { event.count };
                if self.probed_drive.is_none_or(|probed| probed == at) {
                    self.recent
                        .extend(self.disk.locate_sectors(drive, event.sector..event.sector + event.count));
                }
            }
            if *explained > counted {
                // A surplus would hide the loss of a later event.
                *explained = drive.count_written_sectors()?.min(*explained);
            }
            adds_up &= *explained >= counted && !has_counter_restarted;
        }
        let has_overrun = events.len() > FEW_EVENTS && self.buffer.count_overruns()? != self.overruns;
        Ok(adds_up && !has_overrun)
    }
}

impl FollowedFile {
    /// Returns false if the file is no longer followed.
    fn add_writes(&mut self, writes: &[Range<u64>]) -> bool {
        let Some(extents) = self.extents.upgrade() else { return false };
        for extent in extents.iter() {
            let Some(start) = extent.physical else { continue };
            let end = start + (extent.end - extent.start);
            let within = |byte: u64| extent.start + (byte.clamp(start, end) - start);
            let rest = &writes[writes.partition_point(|write| write.end <= start)..];
            for write in rest.iter().take_while(|write| write.start < end) {
                self.written.add_range(within(write.start)..within(write.end));
            }
        }
        true
    }
}

fn merge_ranges(ranges: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut merged = ranges.to_vec();
    merged.sort_unstable_by_key(|range| range.start);
    merged.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        if touches {
            last.end = last.end.max(next.end);
        }
        touches
    });
    merged
}

/// Overwrites parts of a nameless file. The trace has to report exactly those, and the drive has to count them.
fn passes_probe(trace: &SharedTrace, drive: usize, folder: &OpenFolder) -> io::Result<bool> {
    const PROBE_ID: u64 = 0;
    const LENGTH: u64 = 8 * PAGE_BYTES;
    let file = File::from(openat(folder, ".", OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR)?);
    set_direct(&file, true)?;
    let mut buffer = Vec::new();
    let bytes = aligned(&mut buffer, LENGTH as usize);
    file.write_all_at(bytes, 0)?;
    let extents = Arc::new(map_extents(&file, LENGTH)?);
    lock(trace).take_written(PROBE_ID, &extents);
    let counted = lock(trace).disk.drives[drive].count_written_sectors()?;
    let mut expected = PageSet::default();
    for (page, is_direct) in [(1, true), (4, false)] {
        set_direct(&file, is_direct)?;
        file.write_all_at(&bytes[..PAGE_BYTES as usize], page * PAGE_BYTES)?;
        expected.add_range(page * PAGE_BYTES..(page + 1) * PAGE_BYTES);
    }
    write_back(&file)?;
    let mut trace = lock(trace);
    Ok(trace.take_written(PROBE_ID, &extents) == Some(expected)
        && trace.disk.drives[drive].count_written_sectors()? > counted)
}
