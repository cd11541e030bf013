//! The names of the files of graphs, and how they are read and written.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_host::atomic_file::{Durability, replace_through};
use quorate_host::bounded_read::read_at_most;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_trends::{HEAD_BYTES, TrendBlockHead, TrendBlockId, TrendMarks};

const BLOCK_EXTENSION: &str = "block";
const MARKS_FILE: &str = "marks.json";
const MAX_MARKS_BYTES: u64 = 4 << 20;
/// All files share one draft, so that crashes leave at most one behind.
const DRAFT_FILE: &str = "draft";

pub(super) fn block_path(folder: &Path, id: TrendBlockId) -> PathBuf {
    let TrendBlockId { hour, run, first, last } = id;
    folder.join(format!("{hour}-{run:016x}-{first}-{last}.{BLOCK_EXTENSION}"))
}

/// Returns no bytes if the file is missing, short or unreadable, which callers take for damage. A file that cannot be
/// opened is an error instead, because the process may only have run out of descriptors.
pub(super) fn read_range(path: &Path, range: Range<usize>) -> io::Result<Vec<u8>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let mut bytes = vec![0; range.len()];
    if file.read_exact_at(&mut bytes, range.start as u64).is_err() {
        bytes.clear();
    }
    Ok(bytes)
}

/// Reads the heads of all blocks, and deletes the files that are cut short or have a damaged head.
pub(super) fn read_heads(folder: &Path) -> Vec<TrendBlockHead> {
    let mut heads = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(metadata) = entry.metadata() else { continue };
        if !metadata.is_file() || path.extension().is_none_or(|extension| extension != BLOCK_EXTENSION) {
            continue;
        }
        let Ok(bytes) = read_range(&path, 0..HEAD_BYTES) else { continue };
        match TrendBlockHead::decode(&bytes) {
            Some(head) if head.count_bytes() == metadata.len() && block_path(folder, head.id) == path => {
                heads.push(head);
            }
            _ => drop(fs::remove_file(&path)),
        }
    }
    heads
}

pub(super) fn write_block(
    folder: &Path,
    id: TrendBlockId,
    bytes: &[u8],
    durability: Durability,
) -> io::Result<()> {
    make_folder(folder, OWNER_ONLY)?;
    replace_through(&folder.join(DRAFT_FILE), &block_path(folder, id), bytes, durability)
}

/// If the file is damaged, the marks return from State and from the other nodes.
pub(super) fn read_marks(folder: &Path) -> TrendMarks {
    let bytes = File::open(folder.join(MARKS_FILE)).and_then(|file| read_at_most(file, MAX_MARKS_BYTES));
    serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
}

pub(super) fn write_marks(folder: &Path, marks: &TrendMarks) -> io::Result<()> {
    make_folder(folder, OWNER_ONLY)?;
    let bytes = serde_json::to_vec(marks)?;
    replace_through(&folder.join(DRAFT_FILE), &folder.join(MARKS_FILE), &bytes, Durability::Synced)
}
