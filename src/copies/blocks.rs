//! Sends the contents of the files of a state folder block by block, without their holes and without the blocks that the
//! other node has from an earlier pass.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use sha2::{Digest as _, Sha256};

use crate::index::BlockHashes;
use crate::steps::{StepSink, TreeStep};
use crate::tracking::marks::{is_mark_of, list_page_entries};

/// Files are compared in blocks of this size.
pub(crate) const BLOCK_BYTES: u64 = 1 << 20;
/// The most bytes in one step. The allocator maps fresh pages for each allocation of 256 KiB or more.
pub(crate) const STEP_BYTES: usize = 120 * 1024;
/// A file that is no longer than this has no hole worth two system calls.
const PAGE_BYTES: u64 = 4_096;

/// What a file's blocks are hashed for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlockUse {
    /// No pass follows, so only a block that the other node may have is hashed.
    LastPass,
    /// The hashes go into a manifest.
    Manifest,
    /// Like `Manifest`, with the hashes of the pages too.
    Pages,
}

/// Reads files, one after another.
#[derive(Default)]
pub(crate) struct BlockReader {
    buffer: Vec<u8>,
}

impl BlockReader {
    /// Sends the first `length` bytes of a file: without that limit, a growing file would never end. Skips the blocks
    /// that still have their `earlier` hashes, and returns the new hashes.
    pub(crate) fn send_file(
        &mut self,
        file: &File,
        length: u64,
        earlier: &[(u64, [u8; 32])],
        purpose: BlockUse,
        send: &mut StepSink<'_>,
    ) -> anyhow::Result<BlockHashes> {
        let mut source = SourceFile::new(file, length);
        let mut hashes = BlockHashes::with_capacity(1);
        let mut at = 0;
        while at < source.length {
            let next_data = source.find_data(at)?.start;
            let start =
                if next_data == source.length { next_data } else { next_data - next_data % BLOCK_BYTES };
            if start > at {
                send(TreeStep::Hole(start - at))?;
                at = start;
                continue;
            }
            let (count, data) = source.read_block(at, &mut self.buffer)?;
            let known =
                earlier.binary_search_by_key(&at, |(offset, _)| *offset).ok().map(|found| earlier[found].1);
            let mut is_kept = false;
            if known.is_some() || purpose != BlockUse::LastPass {
                let block = &self.buffer[..count];
                let hash = known
                    .filter(|known| is_mark_of(known, block))
                    .unwrap_or_else(|| Sha256::digest(block).into());
                hashes.push((at, hash));
                if purpose == BlockUse::Pages {
                    hashes.extend(list_page_entries(at, block));
                }
                is_kept = known == Some(hash);
            }
            if is_kept {
                send(TreeStep::Kept(count as u64))?;
            } else {
                send_block(&self.buffer[..count], &data, send)?;
            }
            at += count as u64;
        }
        Ok(hashes)
    }
}

pub(crate) struct SourceFile<'a> {
    file: &'a File,
    length: u64,
    /// The range of data that was found last. Cached, because finding its end takes time in proportion to its length.
    extent: Range<u64>,
}

impl<'a> SourceFile<'a> {
    pub(crate) fn new(file: &'a File, length: u64) -> Self {
        Self { file, length, extent: if length <= PAGE_BYTES { 0..length } else { 0..0 } }
    }

    /// The next range of data from this offset on; an empty one at the file's end if only a hole follows.
    pub(crate) fn find_data(&mut self, at: u64) -> io::Result<Range<u64>> {
        if at >= self.extent.end {
            let start = match seek(self.file, SeekFrom::Data(at)) {
                Ok(start) => start.max(at),
                Err(Errno::NXIO) => self.length,
                // On a file system that cannot tell where holes are, everything is data.
                Err(Errno::INVAL | Errno::NOTSUP) => at,
                Err(error) => return Err(error.into()),
            };
            let end = match seek(self.file, SeekFrom::Hole(start)) {
                Ok(end) if end > start => end,
                // The file ends at `start`, or was changed there a moment ago. Reading it shows what is left.
                Ok(_) | Err(Errno::NXIO | Errno::INVAL | Errno::NOTSUP) => self.length,
                Err(error) => return Err(error.into()),
            };
            self.extent = start.min(self.length)..end.min(self.length);
        }
        Ok(self.extent.start.max(at)..self.extent.end)
    }

    /// Reads the block at this offset, with zeros for its holes. Returns its length and the ranges of it that are no
    /// holes. If the file was truncated meanwhile, it ends here.
    fn read_block(&mut self, start: u64, buffer: &mut Vec<u8>) -> io::Result<(usize, Vec<Range<usize>>)> {
        let end = self.length.min(start + BLOCK_BYTES);
        let within = |offset: u64| (offset.min(end) - start) as usize;
        if buffer.len() < within(end) {
            *buffer = vec![0; within(end).next_power_of_two()];
        }
        let mut data = Vec::new();
        let mut at = start;
        while at < end {
            let found = self.find_data(at)?;
            let from = within(found.start);
            buffer[within(at)..from].fill(0);
            if found.start >= end {
                break;
            }
            let count = match self.file.read_at(&mut buffer[from..within(found.end)], found.start) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read?,
            };
            if count == 0 {
                self.length = found.start;
                return Ok((from, data));
            }
            data.push(from..from + count);
            at = found.start + count as u64;
        }
        Ok((within(end), data))
    }
}

fn send_block(block: &[u8], data: &[Range<usize>], send: &mut StepSink<'_>) -> anyhow::Result<()> {
    let mut at = 0;
    for range in data.iter().chain([&(block.len()..block.len())]) {
        if range.start > at {
            send(TreeStep::Hole((range.start - at) as u64))?;
        }
        for part in block[range.clone()].chunks(STEP_BYTES) {
            send(TreeStep::Bytes(Bytes::copy_from_slice(part)))?;
        }
        at = range.end;
    }
    Ok(())
}
