//! Stores chunks as files named by their SHA-256. A chunk is stored completely or not at all, so any interrupted copy
//! can be resumed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Cursor, Read, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use quorate_host::file_modes::{OWNER_ONLY, make_folder, open_private};
use quorate_model::asset::{CHUNK_BYTES, Digest, RESERVED_BYTES};
use ring::digest::{Context, SHA256};

/// Returns the SHA-256 digest of the bytes.
pub fn digest_bytes(bytes: &[u8]) -> Digest {
    to_digest(ring::digest::digest(&SHA256, bytes))
}

fn to_digest(sum: ring::digest::Digest) -> Digest {
    Digest(std::array::from_fn(|at| sum.as_ref()[at]))
}

/// A folder of chunks, each named by its digest.
pub struct ChunkStore {
    folder: PathBuf,
    /// The number of chunks, read locally or received, that did not match their digest.
    pub damaged: AtomicU64,
}

impl ChunkStore {
    /// Creates a store in `folder`. The folder is created on first use.
    pub fn new(folder: PathBuf) -> Self {
        Self { folder, damaged: AtomicU64::new(0) }
    }

    fn path_of(&self, digest: &Digest) -> PathBuf {
        self.folder.join(digest.to_string())
    }

    /// True if the chunk's file exists. Its contents are not verified.
    pub fn has_chunk(&self, digest: &Digest) -> bool {
        self.path_of(digest).exists()
    }

    /// Returns the chunks that are missing here. Resets the age of the others, so that they are not removed before they
    /// are published.
    pub fn claim_missing(&self, chunks: &[Digest]) -> Vec<Digest> {
        let renew = |digest| File::open(self.path_of(digest))?.set_modified(SystemTime::now());
        chunks.iter().filter(|digest| renew(digest).is_err()).copied().collect()
    }

    /// Fails with `StorageFull` unless the disk has room for `bytes` plus a reserve.
    pub fn check_room(&self, bytes: u64) -> io::Result<()> {
        make_folder(&self.folder, OWNER_ONLY)?;
        let disk = rustix::fs::statvfs(&self.folder)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let needed = bytes.saturating_add(RESERVED_BYTES);
        if disk.f_blocks > 0 && free < needed {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!("its disk has {} MiB free, and needs {}", free >> 20, needed >> 20),
            ));
        }
        Ok(())
    }

    /// Stores a chunk. Fails with `InvalidData` if it does not match the expected digest.
    pub fn write_chunk(&self, bytes: &[u8], expected: Option<Digest>) -> io::Result<Digest> {
        let digest = digest_bytes(bytes);
        if let Some(expected) = expected.filter(|expected| *expected != digest) {
            return Err(self.count_damaged(&expected));
        }
        self.check_room(bytes.len() as u64)?;
        let new = self.folder.join(format!("new.{:x}", rand::random::<u64>()));
        let mut file = open_private(&new, OpenOptions::new().write(true).create_new(true))?;
        file.write_all(bytes)?;
        file.sync_data()?;
        fs::rename(new, self.path_of(&digest))?;
        Ok(digest)
    }

    /// Syncs the folder, so that all written chunks survive a power cut.
    pub fn sync_names(&self) -> io::Result<()> {
        File::open(&self.folder)?.sync_all()
    }

    /// Reads a chunk without verifying it, for a receiver that verifies it anyway.
    pub fn read_unchecked(&self, digest: &Digest) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(CHUNK_BYTES);
        File::open(self.path_of(digest))?.take(CHUNK_BYTES as u64 + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads and verifies a chunk. A damaged chunk is removed, so that it is fetched again.
    pub fn read_chunk(&self, digest: &Digest) -> io::Result<Vec<u8>> {
        let bytes = self.read_unchecked(digest)?;
        if digest_bytes(&bytes) != *digest {
            fs::remove_file(self.path_of(digest))?;
            return Err(self.count_damaged(digest));
        }
        Ok(bytes)
    }

    fn count_damaged(&self, digest: &Digest) -> io::Error {
        self.damaged.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(%digest, "a damaged chunk is thrown away");
        io::Error::new(io::ErrorKind::InvalidData, format!("the chunk {digest} is damaged"))
    }

    /// Removes files that are at least `min_age` old, except chunks for which `keeps` returns true.
    pub fn remove_unused(&self, min_age: Duration, keeps: impl Fn(&Digest) -> bool) {
        for entry in fs::read_dir(&self.folder).into_iter().flatten().flatten() {
            let is_old = || {
                entry
                    .metadata()
                    .and_then(|metadata| metadata.modified())
                    .is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= min_age))
            };
            if !entry.file_name().to_string_lossy().parse().is_ok_and(|digest| keeps(&digest)) && is_old() {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Returns a reader over the concatenated chunks, which verifies each one.
    pub fn join_chunks<'a>(&'a self, chunks: &'a [Digest]) -> JoinedChunks<'a> {
        JoinedChunks { store: self, left: chunks.iter(), current: Cursor::default() }
    }

    /// Returns the digest and length of the concatenated chunks.
    pub fn measure_joined(&self, chunks: &[Digest]) -> io::Result<(Digest, u64)> {
        let mut sum = Context::new(&SHA256);
        let mut length = 0;
        for digest in chunks {
            let bytes = self.read_unchecked(digest)?;
            sum.update(&bytes);
            length += bytes.len() as u64;
        }
        Ok((to_digest(sum.finish()), length))
    }
}

/// Reads a sequence of chunks as one stream. See [`ChunkStore::join_chunks`].
pub struct JoinedChunks<'a> {
    store: &'a ChunkStore,
    left: std::slice::Iter<'a, Digest>,
    current: Cursor<Vec<u8>>,
}

impl Read for JoinedChunks<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.position() == self.current.get_ref().len() as u64 {
            let Some(next) = self.left.next() else { break };
            self.current = Cursor::new(self.store.read_chunk(next)?);
        }
        self.current.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_chunks_that_nothing_names_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let store = ChunkStore::new(dir.path().join("chunks"));
        let all @ [named, claimed, _] =
            [b"a", b"b", b"c"].map(|bytes| store.write_chunk(bytes, None).unwrap());
        for digest in &all {
            File::open(store.path_of(digest)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        assert_eq!(store.claim_missing(&[claimed]), []);
        store.remove_unused(Duration::from_secs(60), |digest| *digest == named);
        assert_eq!(all.map(|digest| store.has_chunk(&digest)), [true, true, false]);
    }
}
