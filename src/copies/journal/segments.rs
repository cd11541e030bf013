//! The part of a journal that changes the copy's files in place. Repeating a segment gives the same contents again.

use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use quorate_host::beneath::{OpenFolder, unless_gone};
use quorate_transport::message::{decode_message, encode_message};
use rustix::fs::{AtFlags, Mode, OFlags, chmodat, fsync, openat};
use serde::{Deserialize, Serialize};

use super::JournalPlan;
use crate::attributes::EntryHandle;
use crate::checked_file::{create_checked, read_checked};
use crate::crash_points::pass_crash_point;
use crate::draft_file::erase_range;
use crate::owners::IdDecoder;
use crate::steps::{LeafKind, Metadata};
use crate::unsynced::UnsyncedEntries;

/// Raft's log may be on the same disk, and would wait behind a larger sync. Tests get several segments from small files.
const SEGMENT_BYTES: usize = if cfg!(test) { 64 << 10 } else { 8 << 20 };
/// About what an edit takes besides its contents.
const EDIT_BYTES: usize = 256;

#[derive(Serialize, Deserialize)]
pub(super) enum LeafEdit {
    Write { at: u64, bytes: Bytes },
    Erase { start: u64, end: u64 },
    FinishFile { length: u64, metadata: Metadata },
    FinishOther { kind: LeafKind, metadata: Metadata },
}

#[derive(Default)]
pub(super) struct SegmentWriter {
    /// Each with the number of its leaf.
    edits: Vec<(usize, LeafEdit)>,
    pub(super) unwritten_bytes: usize,
    pub(super) largest_bytes: usize,
    pub(super) count: usize,
}

fn segment_name(number: usize) -> String {
    format!("segment-{number}")
}

impl SegmentWriter {
    pub(super) fn add_edit(&mut self, leaf: usize, edit: LeafEdit) {
        let contents = if let LeafEdit::Write { bytes, .. } = &edit { bytes.len() } else { 0 };
        self.unwritten_bytes += EDIT_BYTES + contents;
        self.edits.push((leaf, edit));
    }

    pub(super) fn is_full(&self) -> bool {
        self.unwritten_bytes >= SEGMENT_BYTES
    }

    pub(super) fn write_segment(&mut self, journal: &OpenFolder) -> anyhow::Result<()> {
        if !self.edits.is_empty() {
            let bytes = encode_message(&std::mem::take(&mut self.edits));
            // The folder is synced with the plan.
            create_checked(journal, &segment_name(self.count), &bytes)?;
            self.count += 1;
            self.largest_bytes = self.largest_bytes.max(bytes.len());
            self.unwritten_bytes = 0;
        }
        Ok(())
    }
}

/// Applies the segments that are left, and removes each.
pub(super) fn apply_segments(
    journal: &OpenFolder,
    leaves: &OpenFolder,
    plan: &JournalPlan,
) -> anyhow::Result<()> {
    let count = plan.segment_count;
    let mut ids = IdDecoder::new(&plan.owners);
    let mut first = 0;
    while first < count && unless_gone(journal.stat_entry(segment_name(first)))?.is_none() {
        first += 1;
    }
    for number in first..count {
        let name = segment_name(number);
        let mut edits: Vec<(usize, LeafEdit)> = decode_message(&read_checked(journal, &name)?)?;
        edits.retain(|(leaf, _)| plan.named_leaves.contains(leaf));
        let mut unsynced = UnsyncedEntries::new(leaves)?;
        for edits in edits.chunk_by(|one, next| one.0 == next.0) {
            edit_leaf(leaves, edits, &mut ids, &mut unsynced)?;
        }
        unsynced.sync_all()?;
        pass_crash_point()?;
        journal.remove_all(&name)?;
        // A segment that came back after a power cut would undo the later ones.
        if number + 1 < count {
            fsync(journal)?;
        }
    }
    Ok(())
}

fn edit_leaf(
    leaves: &OpenFolder,
    edits: &[(usize, LeafEdit)],
    ids: &mut IdDecoder<'_>,
    unsynced: &mut UnsyncedEntries,
) -> anyhow::Result<()> {
    let Some((leaf, last)) = edits.last() else { return Ok(()) };
    let name = leaf.to_string();
    if let LeafEdit::FinishOther { kind, metadata } = last {
        let path = leaves.descriptor_path().join(name);
        EntryHandle::Path(&path).clear_attributes()?;
        return match kind {
            LeafKind::Link(_) => metadata.apply_to_link(EntryHandle::Path(&path), ids),
            LeafKind::File | LeafKind::Pipe | LeafKind::Socket => {
                metadata.apply(EntryHandle::Path(&path), ids)
            }
        };
    }
    // A node without root's rights could not write to a read-only file, or change its attributes.
    let make_writable = || chmodat(leaves, name.as_str(), Mode::RUSR | Mode::WUSR, AtFlags::empty());
    make_writable()?;
    let how = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(openat(leaves, name.as_str(), how, Mode::empty())?);
    for (_, edit) in edits {
        pass_crash_point()?;
        match edit {
            LeafEdit::Write { at, bytes } => file.write_all_at(bytes, *at)?,
            LeafEdit::Erase { start, end } => erase_range(&file, *start, file.metadata()?.len().min(*end))?,
            LeafEdit::FinishFile { length, metadata } => {
                file.set_len(*length)?;
                make_writable()?;
                EntryHandle::Open(file.as_fd()).clear_attributes()?;
                metadata.apply(EntryHandle::Open(file.as_fd()), ids)?;
            }
            LeafEdit::FinishOther { .. } => anyhow::bail!("the journal gives one entry two kinds"),
        }
    }
    Ok(unsynced.add_entry(&file, 0)?)
}
