//! Writes a state folder from the pieces that another node sends. No piece can reach anything outside of the draft.
//!
//! # Safety
//!
//! An instance must never start from a partial or damaged copy. So the pieces go into a draft, `NAME.part`, which gets
//! its final name only after the digest has matched and the data are synced. A pass that sends only changes first
//! renames the earlier copy to the draft's name, so an interrupted pass leaves no half-patched copy under the final
//! name.

use anyhow::{Context, bail};
use bytes::Bytes;
use quorate_host::beneath::OpenFolder;
use quorate_host::file_owners::FileOwners;
use rustix::fs::fsync;
use tokio::sync::mpsc;

use crate::digest::StateDigest;
use crate::draft::{StateDraft, StepTarget};
use crate::manifest::append_manifest_part;
use crate::old_receiver::{OldFormatDecoder, plain_entry};
use crate::protocol::{EntryKind, StatePiece};
use crate::reader::MAX_ENTRIES;
use crate::room::RoomGuard;
use crate::steps::TreeStep;

#[derive(Debug)]
pub struct WrittenState {
    /// The digest that both nodes computed.
    pub digest: String,
    /// Empty if the other node sent none.
    pub manifest: Bytes,
}

/// What a pass ends with: a whole manifest, a patch of the one before, or neither.
pub(crate) struct PassEnd {
    digest: String,
    pub(crate) manifest: Bytes,
    pub(crate) patch: Option<Bytes>,
}

/// Writes a copy, and gives it this name in `folder` once it is complete.
pub fn write_state(
    folder: &OpenFolder,
    name: &str,
    owners: &FileOwners,
    mut pieces: mpsc::Receiver<StatePiece>,
) -> anyhow::Result<WrittenState> {
    write_pass(folder, name, owners, std::iter::from_fn(|| pieces.blocking_recv()))
}

/// Writes all passes of a copy that stays on this node. The caller has to know that the last pass was sent.
pub fn write_passes(
    folder: &OpenFolder,
    name: &str,
    owners: &FileOwners,
    mut pieces: impl Iterator<Item = StatePiece>,
) -> anyhow::Result<()> {
    while let Some(first) = pieces.next() {
        write_pass(folder, name, owners, std::iter::once(first).chain(&mut pieces))?;
    }
    Ok(())
}

/// Like [`write_state`]. Takes no piece beyond the end of the pass.
pub(crate) fn write_pass(
    folder: &OpenFolder,
    name: &str,
    owners: &FileOwners,
    pieces: impl Iterator<Item = StatePiece>,
) -> anyhow::Result<WrittenState> {
    let PassEnd { digest, manifest, .. } = write_draft(folder, name, owners, pieces)?;
    Ok(WrittenState { digest, manifest })
}

/// Like [`write_pass`], for a receiver that takes patches of its manifest.
pub(crate) fn write_draft(
    folder: &OpenFolder,
    name: &str,
    owners: &FileOwners,
    pieces: impl Iterator<Item = StatePiece>,
) -> anyhow::Result<PassEnd> {
    let part = format!("{name}.part");
    folder.remove_all(&part).context("cannot clear an earlier copy")?;
    let mut pieces = pieces.peekable();
    let is_patched = pieces.next_if_eq(&StatePiece::Changes).is_some();
    let root = if is_patched {
        take_earlier_copy(folder, name, &part).context("cannot open the copy of the earlier pass")?
    } else {
        folder.create_folder(&part, 0o700).context("cannot make a folder for the copy")?
    };
    let mut draft = StateDraft::new(root, owners)?;
    let end = read_pass(&mut draft, RoomGuard::new(folder, is_patched)?, is_patched, pieces)?;
    draft.finish()?;
    keep_draft(folder, &part, name)?;
    Ok(end)
}

/// Hands on the steps of one pass, and checks its digest. If it `is_patched`, the caller has taken its first piece.
pub(crate) fn read_pass(
    draft: &mut dyn StepTarget,
    mut room: RoomGuard,
    is_patched: bool,
    pieces: impl Iterator<Item = StatePiece>,
) -> anyhow::Result<PassEnd> {
    let mut digest = StateDigest::default();
    if is_patched {
        digest.add_piece(&StatePiece::Changes);
    }
    let mut old_format = OldFormatDecoder::new();
    let mut manifest = Vec::new();
    let mut patch: Option<Vec<u8>> = None;
    for piece in pieces {
        room.admit_piece(&piece)?;
        digest.add_piece(&piece);
        match piece {
            StatePiece::Total { entries, .. } if entries > MAX_ENTRIES => {
                bail!("{entries} entries are too many")
            }
            StatePiece::Total { .. } | StatePiece::Unchanged(_) => {}
            StatePiece::Changes => bail!("changes were announced in the middle of a copy"),
            StatePiece::Steps(steps) => {
                for step in steps {
                    room.admit_step(&step)?;
                    draft.take_step(step)?;
                }
            }
            StatePiece::Folder { path, mode } => {
                old_format.add_entry(draft, &plain_entry(path, EntryKind::Folder, mode))?;
            }
            StatePiece::File { path, mode } => {
                old_format.add_entry(draft, &plain_entry(path, EntryKind::File, mode))?;
            }
            StatePiece::Link { path, to } => {
                old_format.add_entry(draft, &plain_entry(path, EntryKind::Link { to: to.into() }, 0))?;
            }
            StatePiece::Entry(entry) => old_format.add_entry(draft, &entry)?,
            StatePiece::ChangedFile(entry) => old_format.change_file(draft, &entry)?,
            StatePiece::Removed(path) => old_format.remove_entry(draft, &path)?,
            StatePiece::Bytes(bytes) => draft.take_step(TreeStep::Bytes(bytes))?,
            StatePiece::Hole(count) => draft.take_step(TreeStep::Hole(count))?,
            StatePiece::Kept(count) => draft.take_step(TreeStep::Kept(count))?,
            StatePiece::Manifest(part) => append_manifest_part(&mut manifest, &part)?,
            StatePiece::ManifestPatch(part) => append_manifest_part(patch.get_or_insert_default(), &part)?,
            StatePiece::End { digest: theirs } => {
                let ours = digest.to_hex();
                if ours != theirs {
                    bail!("the digest differs: {theirs} was sent, {ours} came");
                }
                old_format.finish(draft)?;
                return Ok(PassEnd {
                    digest: ours,
                    manifest: manifest.into(),
                    patch: patch.map(Bytes::from),
                });
            }
        }
    }
    bail!("the copy ended early")
}

/// Makes the copy of the earlier pass the draft.
fn take_earlier_copy(folder: &OpenFolder, name: &str, part: &str) -> std::io::Result<OpenFolder> {
    folder.rename(name, folder, part)?;
    // A half-patched copy must never be mistaken for a complete one, not even after a power cut.
    fsync(folder)?;
    folder.open_folder(part)
}

/// Renames a complete draft to the staged copy.
fn keep_draft(folder: &OpenFolder, part: &str, name: &str) -> anyhow::Result<()> {
    folder.remove_all(name).context("cannot clear an earlier pass")?;
    folder.rename(part, folder, name).context("cannot keep the copy")?;
    fsync(folder).context("cannot sync the copy")
}
