//! Brings the tree up to date with the write-ahead log at startup, and checks that no synced change is missing. Also
//! holds the encoding of the write-ahead log's records.

use std::path::Path;

use crate::storage::log_backend::{JournalPosition, LogChange, RaftStorageError};
use crate::storage::sled_tree::SledTree;
use crate::storage::sync_marker::{SyncMarker, SyncMarkerFile};
use crate::storage::write_ahead_log::Segment;

/// The version of the form in which changes are written to the write-ahead log.
const RECORD_VERSION: u8 = 1;

/// How many bytes are moved to the tree at a time, because one large write needs many times its size in memory.
const MOVE_BATCH_BYTES: usize = 512 * 1024;

/// Applies the changes that the tree lacks, and returns the index after the last entry. `found` is the sync marker, or
/// `None` if its file is damaged.
pub fn replay_journal(
    dir: &Path,
    tree: &SledTree,
    segments: [Segment; 2],
    marker_file: &SyncMarkerFile,
    found: Option<SyncMarker>,
) -> Result<u64, RaftStorageError> {
    let corrupt =
        |dir: &Path, what: &str| RaftStorageError::Corrupt { dir: dir.to_owned(), what: what.to_owned() };
    if found.is_none() && tree.is_empty()? {
        return Err(corrupt(dir, "the files `mark` and `log/db` are damaged"));
    }
    let mut marker = found.unwrap_or_default();
    if marker.position.is_some() && was_used_by_older_release(tree, &segments, marker) {
        // Stored first, because the signs of the older release disappear as the replay proceeds.
        marker.position = None;
        let written = marker_file.write_marker(marker, true);
        written.map_err(|error| RaftStorageError::from_io(dir, "write the mark", &error))?;
    }
    let lacks_synced_changes = || marker.position.is_some_and(|synced| tree.position() < synced);
    let is_torn = segments[1].is_torn;
    for (is_older, segment) in [true, false].into_iter().zip(segments) {
        let position = tree.position();
        let is_ahead = segment.generation > position.generation;
        // The tree of an older release has no position. A file is left for the other one when it is full, so an older
        // file that is not full was being overwritten, and the tree has all of it.
        let is_overwritten = is_ahead && is_older && !segment.is_full;
        if segment.generation >= position.generation
            && !is_overwritten
            && !(is_ahead && lacks_synced_changes())
        {
            move_segment(dir, tree, segment)?;
        }
    }
    let log = tree.check_log(marker)?;
    if lacks_synced_changes() {
        return Err(corrupt(
            dir,
            "changes that were synced are missing from both `log/db` and the journal files",
        ));
    }
    if marker.position.is_some() && !log.matches_digest {
        return Err(corrupt(&dir.join("log/db"), "it holds other entries than were written"));
    }
    if found.is_none() {
        tracing::warn!("{} is damaged and will be written again", dir.join("mark").display());
    } else if is_torn {
        tracing::warn!(dir = %dir.display(), "ignored an incomplete journal record; no acknowledged write is missing");
    }
    Ok(log.end)
}

/// True if a release up to 0.5 has opened the store since this one did, so that the tree's position and digest are
/// stale. Its first synced write voids the marker's position, but that write may not have happened or lasted.
fn was_used_by_older_release(tree: &SledTree, segments: &[Segment; 2], marker: SyncMarker) -> bool {
    let position = tree.position();
    // Such a release clears the files with empty records. Once it has overwritten both, it is further ahead of the tree
    // than this release ever gets.
    let has_cleared = segments.iter().any(|segment| segment.records.first().is_some_and(Vec::is_empty));
    has_cleared || (marker.position <= Some(position) && segments[1].generation > position.generation + 1)
}

/// Moves the changes of one generation that lie after the tree's position. A crash between two batches is harmless,
/// because the next start continues after the last one.
fn move_segment(dir: &Path, tree: &SledTree, segment: Segment) -> Result<(), RaftStorageError> {
    let start = JournalPosition::start_of(segment.generation);
    let mut from = tree.position().max(start);
    let mut next = start;
    let mut changes = Vec::new();
    let mut bytes = 0;
    for record in segment.records {
        let what = || "a record of the journal cannot be read".to_owned();
        let read = decode_changes(&record)
            .ok_or_else(|| RaftStorageError::Corrupt { dir: dir.to_owned(), what: what() })?;
        if bytes > MOVE_BATCH_BYTES && !changes.is_empty() {
            tree.write_changes(&std::mem::take(&mut changes), from, next)?;
            (from, bytes) = (next, 0);
        }
        bytes += record.len();
        for change in read {
            changes.extend((next >= from).then_some(change));
            next = next.after(1);
        }
    }
    if segment.is_full {
        tree.write_changes(&changes, from, JournalPosition::start_of(segment.generation + 1))
    } else if changes.is_empty() {
        Ok(())
    } else {
        tree.write_changes(&changes, from, next)
    }
}

pub fn encode_changes(changes: &[LogChange]) -> Vec<u8> {
    // Serialising plain data into memory cannot fail.
    quorate_model::encoding::append_encoded(vec![RECORD_VERSION], changes).unwrap_or_default()
}

/// The changes in a record; `None` if it cannot be read. A record without content has no changes.
fn decode_changes(record: &[u8]) -> Option<Vec<LogChange>> {
    match record.split_first() {
        None => Some(Vec::new()),
        Some((&RECORD_VERSION, body)) => postcard::from_bytes(body).ok(),
        Some(_) => None,
    }
}
