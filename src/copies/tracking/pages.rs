//! Sets of the pages of a file, and reading many of them at once.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;
use std::{io, thread};

use quorate_host::lock::lock;
use rustix::fs::{OFlags, fcntl_setfl};

use super::extents::{Extent, list_data};
use super::queued_reads::read_together;
use crate::blocks::BLOCK_BYTES;

/// One bit for each page of a block.
pub(super) type PageMask = u64;
pub(super) const ALL_PAGES: PageMask = PageMask::MAX;
pub(super) const PAGES_PER_BLOCK: usize = PageMask::BITS as usize;
/// 16 KiB, the unit in which changes are sent.
pub(super) const PAGE_BYTES: u64 = BLOCK_BYTES / PAGES_PER_BLOCK as u64;
/// Direct reads need their memory, offset and length to be multiples of this.
const ALIGNMENT: usize = 4_096;
/// With one read at a time, a service that has many writes in flight outruns the copy.
const MAX_READERS: usize = 8;
const RUNS_PER_READER: usize = 8;
/// XFS fails a direct read of a hole that a write through `mmap` is just filling. Known holes are not read, but one may
/// have been punched since the file was mapped.
const DIRECT_RETRIES: u32 = 5;

/// Pages, by the offsets of their blocks.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PageSet(pub(super) BTreeMap<u64, PageMask>);

impl PageSet {
    pub(super) fn add_range(&mut self, range: Range<u64>) {
        let mut at = range.start;
        while at < range.end {
            let block = at - at % BLOCK_BYTES;
            let end = range.end.min(block + BLOCK_BYTES);
            let from_first = ALL_PAGES << ((at - block) / PAGE_BYTES);
            let up_to_last = ALL_PAGES >> ((block + BLOCK_BYTES - end) / PAGE_BYTES);
            *self.0.entry(block).or_default() |= from_first & up_to_last;
            at = end;
        }
    }
}

/// The numbers of adjacent pages in a mask.
pub(super) fn list_runs(mut mask: PageMask) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let first = mask.trailing_zeros();
        let end = first + mask.checked_shr(first)?.trailing_ones();
        mask &= ALL_PAGES.unbounded_shl(end);
        Some(first as usize..end as usize)
    })
}

/// Adjacent pages of one block, with their contents.
pub(super) struct PageRun<'a> {
    pub(super) block: u64,
    pub(super) pages: Range<usize>,
    pub(super) bytes: &'a mut [u8],
    /// Where the file ended, if that was before its data did. Zeros follow.
    pub(super) filled: usize,
}

impl PageRun<'_> {
    pub(super) fn offset(&self) -> u64 {
        self.block + self.pages.start as u64 * PAGE_BYTES
    }

    /// Leaves the holes as they are.
    fn fill(&mut self, file: &File, extents: &[Extent], is_direct: bool) -> io::Result<()> {
        let first = self.offset();
        self.filled = self.bytes.len();
        for data in list_data(extents, first..first + self.bytes.len() as u64) {
            let start = (data.start - first) as usize;
            let end = (data.end - first) as usize;
            let bytes = &mut self.bytes[start..end.next_multiple_of(ALIGNMENT)];
            let reached = start + read_range(file, bytes, data.start, is_direct)?;
            if reached < end {
                self.filled = reached;
                break;
            }
        }
        self.bytes[self.filled..].fill(0);
        Ok(())
    }
}

/// Returns fewer bytes only at the end of the file.
fn read_range(file: &File, bytes: &mut [u8], offset: u64, is_direct: bool) -> io::Result<usize> {
    let mut filled: usize = 0;
    let mut retries = if is_direct { DIRECT_RETRIES } else { 0 };
    while filled < bytes.len() && (!is_direct || filled.is_multiple_of(ALIGNMENT)) {
        match file.read_at(&mut bytes[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if retries > 0 && error.raw_os_error() == Some(libc::EIO) => retries -= 1,
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

pub(super) fn aligned(buffer: &mut Vec<u8>, length: usize) -> &mut [u8] {
    if buffer.len() < length + ALIGNMENT {
        *buffer = vec![0; length.next_power_of_two() + ALIGNMENT];
    }
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    &mut buffer[start..start + length]
}

pub(super) fn set_direct(file: &File, is_direct: bool) -> io::Result<()> {
    Ok(fcntl_setfl(file, if is_direct { OFlags::DIRECT } else { OFlags::empty() })?)
}

/// Reads the runs that have no hole. The others, and those whose read fails or ends early, stay unfilled.
fn fill_together(file: &File, extents: &[Extent], runs: &mut [PageRun<'_>]) {
    let mut whole = Vec::from_iter(runs.iter_mut().filter(|run| {
        let length = run.bytes.len() as u64;
        let parts = list_data(extents, run.offset()..run.offset() + length);
        parts.map(|part| part.end - part.start).sum::<u64>() == length
    }));
    let mut reads = Vec::from_iter(whole.iter_mut().map(|run| (run.offset(), &mut *run.bytes)));
    let filled = read_together(file, &mut reads);
    for (run, is_filled) in whole.into_iter().zip(filled) {
        if is_filled {
            run.filled = run.bytes.len();
        }
    }
}

/// A traced file is read directly, because a cached page can be older than a direct write.
pub(super) fn read_pages<'a>(
    file: &File,
    extents: &[Extent],
    wanted: &PageSet,
    is_direct: bool,
    buffer: &'a mut Vec<u8>,
) -> io::Result<Vec<PageRun<'a>>> {
    let count: u32 = wanted.0.values().map(|mask| mask.count_ones()).sum();
    let mut free = aligned(buffer, count as usize * PAGE_BYTES as usize);
    let mut runs = Vec::new();
    for (&block, &mask) in &wanted.0 {
        for pages in list_runs(mask) {
            let (bytes, rest) = free.split_at_mut(pages.len() * PAGE_BYTES as usize);
            free = rest;
            runs.push(PageRun { block, pages, bytes, filled: 0 });
        }
    }
    set_direct(file, is_direct)?;
    if is_direct && runs.len() > 1 {
        fill_together(file, extents, &mut runs);
    }
    let unread = Vec::from_iter(runs.iter_mut().filter(|run| run.filled == 0));
    let readers = (unread.len() / RUNS_PER_READER).min(MAX_READERS);
    let queue = Mutex::new(unread.into_iter());
    let work =
        || std::iter::from_fn(|| lock(&queue).next()).try_for_each(|run| run.fill(file, extents, is_direct));
    thread::scope(|scope| {
        // If a thread cannot be started, the others do its share.
        let others: Vec<_> =
            (1..readers).flat_map(|_| thread::Builder::new().spawn_scoped(scope, work)).collect();
        work()?;
        others
            .into_iter()
            .try_for_each(|other| other.join().map_err(|_| io::Error::other("a reader has crashed"))?)
    })?;
    Ok(runs)
}
