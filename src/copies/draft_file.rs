//! Writes the contents of one file of a draft, over those that an earlier pass left.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// A large file is synced after this many bytes. Raft's log is on the same disk, and would wait behind one large sync.
const SYNC_BYTES: u64 = 8 << 20;
/// The disk begins to write after this many bytes, so that it works while the next ones arrive.
const WRITE_BACK_BYTES: u64 = 1 << 20;

/// Does not wait. The next sync reports any error.
#[expect(unsafe_code, reason = "rustix does not wrap this system call")]
fn start_write_back(file: &File) {
    // SAFETY: the call takes only numbers.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

pub(crate) struct DraftFile {
    file: File,
    /// The offset of the next step.
    at: u64,
    /// The length that an earlier pass left.
    earlier_length: u64,
    /// The length on the disk.
    length: u64,
    unsynced_bytes: u64,
}

impl DraftFile {
    pub(crate) fn new(file: File, length: u64) -> Self {
        Self { file, at: 0, earlier_length: length, length, unsynced_bytes: 0 }
    }

    /// Advances the offset by `count` bytes, and returns the previous offset.
    fn advance(&mut self, count: u64) -> anyhow::Result<u64> {
        let start = self.at;
        self.at = start.checked_add(count).context("the file is too long")?;
        Ok(start)
    }

    pub(crate) fn write_bytes(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let start = self.advance(bytes.len() as u64)?;
        self.file.write_all_at(bytes, start)?;
        self.length = self.length.max(self.at);
        self.unsynced_bytes += bytes.len() as u64;
        if self.unsynced_bytes >= SYNC_BYTES {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        } else if self.unsynced_bytes % WRITE_BACK_BYTES < bytes.len() as u64 {
            start_write_back(&self.file);
        }
        Ok(())
    }

    pub(crate) fn keep_bytes(&mut self, count: u64) -> anyhow::Result<()> {
        self.advance(count)?;
        ensure!(
            self.at <= self.earlier_length,
            "the file of the earlier pass is shorter than its manifest says"
        );
        Ok(())
    }

    /// Leaves a hole, and erases what an earlier pass wrote there.
    pub(crate) fn write_hole(&mut self, count: u64) -> anyhow::Result<()> {
        let start = self.advance(count)?;
        let end = self.at.min(self.earlier_length);
        erase_range(&self.file, start, end)
    }

    /// Ends the file at the current offset. Returns it with the number of bytes that were not synced yet.
    pub(crate) fn finish(self) -> anyhow::Result<(File, u64)> {
        if self.length != self.at {
            self.file.set_len(self.at)?;
        }
        Ok((self.file, self.unsynced_bytes))
    }
}

/// Makes a range within a file read as zeros.
pub(crate) fn erase_range(file: &File, mut start: u64, end: u64) -> anyhow::Result<()> {
    if start >= end {
        return Ok(());
    }
    match fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, start, end - start) {
        // Not every file system can make holes. Zeros read the same.
        Err(Errno::NOTSUP | Errno::NOSYS) => {}
        punched => return Ok(punched?),
    }
    let zeros = vec![0; (end - start).min(1 << 20) as usize];
    while start < end {
        let zeros = &zeros[..(end - start).min(zeros.len() as u64) as usize];
        file.write_all_at(zeros, start)?;
        start += zeros.len() as u64;
    }
    Ok(())
}
