//! The small files of a standby, each with a checksum at its end.

use std::io::ErrorKind::InvalidData;
use std::io::{self, Read, Write};

use bytes::Bytes;
use quorate_host::atomic_file::replace_beneath;
use quorate_host::beneath::OpenFolder;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use crate::crash_points::pass_crash_point;

/// Reads a file that [`write_checked`] wrote.
pub(crate) fn read_checked(folder: &OpenFolder, name: &str) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    folder.open_file(name)?.read_to_end(&mut bytes)?;
    let checksum = bytes.split_off(bytes.len().saturating_sub(SHA256_OUTPUT_LEN));
    if digest(&SHA256, &bytes).as_ref() == checksum.as_slice() {
        Ok(bytes.into())
    } else {
        Err(InvalidData.into())
    }
}

/// Writes and syncs a new file. It counts only once the caller has synced the folder.
pub(crate) fn create_checked(folder: &OpenFolder, name: &str, bytes: &[u8]) -> io::Result<()> {
    pass_crash_point()?;
    let mut file = folder.create_file(name)?;
    file.write_all(bytes)?;
    file.write_all(digest(&SHA256, bytes).as_ref())?;
    file.sync_all()
}

/// Replaces a file atomically and durably.
pub(crate) fn write_checked(folder: &OpenFolder, name: &str, bytes: &[u8]) -> io::Result<()> {
    pass_crash_point()?;
    replace_beneath(folder, &format!("{name}.new"), name, &[bytes, digest(&SHA256, bytes).as_ref()])
}
