//! The reserve: files in the data directory that only take up space and inodes. Deleting them lets the node keep
//! writing on a disk that something else has filled.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::file_modes::{OWNER_ONLY, open_private};
use quorate_model::disk::RESERVE_FILES;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// The reserve of one data directory.
pub(crate) struct Reserve {
    folder: PathBuf,
}

impl Reserve {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { folder: data_dir.join("reserve") }
    }

    fn paths(&self) -> impl Iterator<Item = PathBuf> {
        (0..RESERVE_FILES).map(|number| self.folder.join(number.to_string()))
    }

    /// Counts the files that have been released, or were never created.
    pub(crate) fn count_missing(&self) -> u64 {
        RESERVE_FILES.saturating_sub(fs::read_dir(&self.folder).map_or(0, |files| files.count() as u64))
    }

    /// Creates the missing files, each with this size.
    pub(crate) fn refill(&self, file_bytes: u64) -> io::Result<()> {
        // Not recursive: a data directory that was deleted must not come back empty.
        match DirBuilder::new().mode(OWNER_ONLY).create(&self.folder) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            Ok(()) | Err(_) => {}
        }
        for path in self.paths().filter(|path| !path.exists()) {
            let file = open_private(&path, OpenOptions::new().write(true).create_new(true))?;
            allocate(file, file_bytes).inspect_err(|_| drop(fs::remove_file(&path)))?;
        }
        Ok(())
    }

    /// Deletes all files but the first `kept`. Returns true if that freed anything.
    pub(crate) fn release(&self, kept: u64) -> bool {
        self.paths().skip(kept as usize).filter(|path| fs::remove_file(path).is_ok()).count() > 0
    }
}

fn allocate(mut file: File, bytes: u64) -> io::Result<()> {
    match fallocate(&file, FallocateFlags::empty(), 0, bytes.max(1)) {
        // Zeros would take no space on a file system that compresses.
        Err(Errno::OPNOTSUPP) => {
            let mut noise = vec![0_u8; bytes as usize];
            rand::fill(noise.as_mut_slice());
            file.write_all(&noise)
        }
        allocated => Ok(allocated?),
    }
}
