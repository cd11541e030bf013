//! Gives a disk its holes back after a live migration.
//!
//! Since 9.1, the sending QEMU asks the receiver to allocate every range of zeros, whatever the disk's `discard` says.
//! File systems only reserve such ranges, and still report them as holes, so they are found without reading the disk.

use std::fs::File;
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use rustix::io::Errno;

/// The guest waits meanwhile, so smaller holes are not worth a call.
const MIN_HOLE_BYTES: u64 = 64 << 10;

/// Frees the space that is reserved for holes. Nothing may write to the disk meanwhile.
pub(super) fn free_holes(disk: &File, max_time: Duration) -> std::io::Result<()> {
    let began = Instant::now();
    let length = disk.metadata()?.len();
    let mut end = 0;
    while end < length {
        if began.elapsed() > max_time {
            return Err(std::io::ErrorKind::TimedOut.into());
        }
        let start = seek(disk, SeekFrom::Hole(end))?;
        end = match seek(disk, SeekFrom::Data(start)) {
            Err(Errno::NXIO) => length,
            found => found?,
        };
        if end >= start + MIN_HOLE_BYTES {
            fallocate(disk, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, start, end - start)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, MetadataExt};

    use super::*;

    #[test]
    fn reserved_space_is_freed_and_unsynced_writes_stay() {
        const LENGTH: usize = 32 << 20;
        for places in [[0, 5_000_001], [5_000_001, LENGTH - 4]] {
            let disk = tempfile::tempfile().unwrap();
            fallocate(&disk, FallocateFlags::empty(), 0, LENGTH as u64).unwrap();
            let mut expected = vec![0; LENGTH];
            for at in places {
                disk.write_all_at(b"data", at as u64).unwrap();
                expected[at..at + 4].copy_from_slice(b"data");
            }
            free_holes(&disk, Duration::MAX).unwrap();
            assert!(disk.metadata().unwrap().blocks() * 512 < 8 << 20);
            let mut found = vec![1; LENGTH];
            disk.read_exact_at(&mut found, 0).unwrap();
            assert!(found == expected, "the content has changed");
        }
    }
}
