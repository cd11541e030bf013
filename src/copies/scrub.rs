//! Compares the contents of a standby folder with the hashes in its manifest. A seal cannot show rot, which changes
//! neither a file's size nor its time.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_host::beneath::{OpenFolder, show_path};

use crate::blocks::BLOCK_BYTES;
use crate::manifest::decode_manifest;
use crate::protocol::CopyFormat;
use crate::tracking::marks::fits_block;

/// Reading a large folder in full would make each copy late, and a failover too.
const BYTES_PER_SECOND: usize = 256 << 10;
const LEAST_BUDGET: usize = 1 << 20;
pub(crate) const BYTES_PER_START: usize = 256 << 20;
/// A small file counts as this much, for the time that it takes to open.
const LEAST_BYTES: usize = 64 << 10;

/// How many bytes to check, this long after the last check.
pub(crate) fn choose_budget(elapsed: Option<Duration>) -> usize {
    let seconds = elapsed.map_or(60, |elapsed| elapsed.as_secs() as usize);
    seconds.saturating_mul(BYTES_PER_SECOND).clamp(LEAST_BUDGET, BYTES_PER_START)
}

/// Checks about `budget` bytes, from the block with the number `first` on. Returns the number to continue with.
pub(crate) fn scrub_folder(
    folder: &OpenFolder,
    manifest: &[u8],
    first: usize,
    mut budget: usize,
) -> anyhow::Result<usize> {
    let Some(index) = decode_manifest(manifest, None, CopyFormat::Steps) else { return Ok(0) };
    let leaves = index.leaves.iter().enumerate();
    let blocks = leaves.flat_map(|(id, leaf)| leaf.blocks.iter().map(move |block| (id, block)));
    // The other entries hold the hashes of pages.
    let blocks = blocks.filter(|(_, block)| block.0.is_multiple_of(BLOCK_BYTES));
    let mut buffer = Vec::new();
    for (number, (leaf, (offset, hash))) in blocks.enumerate().skip(first) {
        if budget == 0 {
            return Ok(number);
        }
        let path = index.path_of(leaf);
        match read_block(folder, &path, *offset, &mut buffer) {
            Ok(()) => ensure!(fits_block(hash, &buffer), "{} is damaged", show_path(&path)),
            // A node that is not root may be shut out by the file's own mode.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) => return Err(error).context(format!("cannot read {}", show_path(&path))),
        }
        budget = budget.saturating_sub(buffer.len().max(LEAST_BYTES));
    }
    Ok(0)
}

fn read_block(folder: &OpenFolder, path: &Path, offset: u64, buffer: &mut Vec<u8>) -> io::Result<()> {
    buffer.clear();
    let parent = folder.open_below(path.parent().unwrap_or(Path::new("")))?;
    let mut file = parent.open_file(path.file_name().unwrap_or_default())?;
    file.seek(SeekFrom::Start(offset))?;
    file.take(BLOCK_BYTES).read_to_end(buffer)?;
    Ok(())
}
