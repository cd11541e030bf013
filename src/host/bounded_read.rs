//! Reads a whole file up to a limit. A path may name a device or a pipe that never ends, whatever size it reports.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The limit for files of settings, secrets and certificates, which are far smaller.
pub const SMALL_FILE_BYTES: u64 = 1024 * 1024;

/// Reads everything, or fails with `FileTooLarge` as soon as there is more than `limit`.
pub fn read_at_most(source: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(limit.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        let message = format!("it has more than {limit} bytes; check that it is the right file");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Like `std::fs::read`, for a file of at most [`SMALL_FILE_BYTES`].
pub fn read_small_file(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_at_most(File::open(path)?, SMALL_FILE_BYTES)
}

/// Like `std::fs::read_to_string`, for a file of at most [`SMALL_FILE_BYTES`].
pub fn read_small_text(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(read_small_file(path)?)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8 text"))
}
