//! Sends the contents of one file of a state folder block by block, without its holes and without the blocks that the
//! other node has from an earlier pass.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use rustix::fs::{SeekFrom, seek};
use sha2::{Digest as _, Sha256};

use crate::manifest::{BLOCK_BYTES, BlockHashes};
use crate::protocol::StatePiece;

const PIECE_BYTES: usize = 256 * 1024;

/// Reads one file from its beginning to its end.
pub(crate) struct BlockReader<'a> {
    file: &'a File,
    /// The file's length when it was opened. Without this limit, a growing file would never end.
    length: u64,
    /// The range of data that was found last. Cached, because finding its end takes time in proportion to its length.
    extent: Range<u64>,
}

/// One block: its contents, with zeros for holes, and the ranges of it that are no holes.
struct Block {
    bytes: Bytes,
    data: Vec<Range<usize>>,
}

impl<'a> BlockReader<'a> {
    /// Without `finds_holes`, holes are sent as zeros.
    pub(crate) fn new(file: &'a File, length: u64, finds_holes: bool) -> Self {
        Self { file, length, extent: if finds_holes { 0..0 } else { 0..length } }
    }

    /// Sends the file. With `earlier`, it skips the blocks that still have those hashes, and returns the new hashes.
    pub(crate) fn send_blocks(
        mut self,
        earlier: Option<&BlockHashes>,
        send: &mut impl FnMut(StatePiece) -> anyhow::Result<()>,
    ) -> anyhow::Result<BlockHashes> {
        let mut at = 0;
        let mut hashes = BlockHashes::new();
        while at < self.length {
            let data = self.find_data(at).start;
            let start = if data == self.length { data } else { data - data % BLOCK_BYTES };
            if start > at {
                send(StatePiece::Hole(start - at))?;
                at = start;
                continue;
            }
            let block = self.read_block(at)?;
            let count = block.bytes.len() as u64;
            let is_kept = earlier.is_some_and(|earlier| {
                let hash = Sha256::digest(&block.bytes).into();
                hashes.insert(at, hash);
                earlier.get(&at) == Some(&hash)
            });
            if is_kept {
                send(StatePiece::Kept(count))?;
            } else {
                block.send_pieces(send)?;
            }
            at += count;
        }
        Ok(hashes)
    }

    /// The next range of data from this offset on; an empty one at the file's end if only a hole follows.
    fn find_data(&mut self, at: u64) -> Range<u64> {
        if at >= self.extent.end {
            // On a file system without holes, everything is data.
            let start = match seek(self.file, SeekFrom::Data(at)) {
                Err(rustix::io::Errno::NXIO) => self.length,
                found => found.unwrap_or(at),
            };
            let end = seek(self.file, SeekFrom::Hole(start)).ok().filter(|end| *end > start);
            self.extent = start.min(self.length)..end.unwrap_or(self.length).min(self.length);
        }
        self.extent.start.max(at)..self.extent.end
    }

    /// Reads the block at this offset. If the file was truncated meanwhile, it ends here.
    fn read_block(&mut self, start: u64) -> io::Result<Block> {
        let end = self.length.min(start + BLOCK_BYTES);
        let within = |offset: u64| (offset.min(end) - start) as usize;
        let mut bytes = vec![0; within(end)];
        let mut data = Vec::new();
        let mut at = start;
        while at < end {
            let found = self.find_data(at);
            if found.start >= end {
                break;
            }
            let from = within(found.start);
            let count = self.file.read_at(&mut bytes[from..within(found.end)], found.start)?;
            if count == 0 {
                self.length = found.start;
                bytes.truncate(from);
                break;
            }
            data.push(from..from + count);
            at = found.start + count as u64;
        }
        Ok(Block { bytes: bytes.into(), data })
    }
}

impl Block {
    fn send_pieces(&self, send: &mut impl FnMut(StatePiece) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut at = 0;
        let end = self.bytes.len();
        for range in self.data.iter().chain([&(end..end)]) {
            if range.start > at {
                send(StatePiece::Hole((range.start - at) as u64))?;
            }
            for piece in self.bytes[range.clone()].chunks(PIECE_BYTES) {
                send(StatePiece::Bytes(self.bytes.slice_ref(piece)))?;
            }
            at = range.end;
        }
        Ok(())
    }
}
