//! A checksum of the beginning of a file that only grows, for files to which their server gives none.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

const CHUNK_BYTES: u64 = 256 << 10;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSum {
    pub length: u64,
    crc: u32,
}

impl FileSum {
    /// Reads only the bytes that the sum does not cover yet.
    pub fn extend(self, path: &Path, length: u64) -> io::Result<Self> {
        let file = File::open(path)?;
        let mut hasher = crc32fast::Hasher::new_with_initial(self.crc);
        let mut chunk = Vec::new();
        for start in (self.length..length).step_by(CHUNK_BYTES as usize) {
            chunk.resize((length - start).min(CHUNK_BYTES) as usize, 0);
            file.read_exact_at(&mut chunk, start)?;
            hasher.update(&chunk);
        }
        Ok(Self { length: length.max(self.length), crc: hasher.finalize() })
    }

    pub fn matches(self, path: &Path) -> io::Result<bool> {
        match Self::default().extend(path, self.length) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
            found => Ok(found? == self),
        }
    }
}
