//! Ends a pass with its manifest: a whole one, or a patch that lists what has changed in the index since the last pass.

use bytes::Bytes;
use quorate_host::system::boot_id;
use ring::digest::{Context, SHA256};

use crate::index::CopyIndex;
use crate::manifest::{MAX_MANIFEST_BYTES, ManifestId, split_manifest, write_manifest};
use crate::manifest_patch::{RowNumbers, encode_patch};
use crate::piece_sender::PieceSender;
use crate::protocol::{CopyFormat, StatePiece};

/// The manifest that the other node has after the last pass.
pub(crate) struct SentManifest {
    pub(crate) id: ManifestId,
    numbers: RowNumbers,
    /// How many more bytes of patches are worth keeping beside the whole manifest.
    spare_bytes: usize,
}

impl SentManifest {
    /// Sends a patch if the index has recorded its changes since `earlier`. Returns `None` if the manifest is too large
    /// to be sent.
    pub(crate) fn send(
        earlier: Option<Self>,
        index: &mut CopyIndex,
        format: CopyFormat,
        pieces: &mut PieceSender<'_, '_>,
    ) -> anyhow::Result<Option<Self>> {
        if let Some((chain, changes)) = earlier.zip(index.changes.take())
            && let Some(patch) = encode_patch(index, changes, &chain.numbers, chain.id.0)
            && let Some(spare_bytes) = chain.spare_bytes.checked_sub(patch.len())
        {
            split_manifest(&patch).try_for_each(|part| pieces.send_last(StatePiece::ManifestPatch(part)))?;
            return Ok(Some(Self { id: chain.id.after(&patch), numbers: chain.numbers, spare_bytes }));
        }
        let mut hash = Context::new(&SHA256);
        let mut length = 0_usize;
        let numbers = write_manifest(index, boot_id().ok(), format, &mut |part| {
            hash.update(part);
            length += part.len();
            pieces.send_last(StatePiece::Manifest(Bytes::copy_from_slice(part)))
        })?;
        let spare_bytes = length.min(MAX_MANIFEST_BYTES - length) / 4;
        Ok(numbers.map(|numbers| Self { id: ManifestId::of_hash(hash), numbers, spare_bytes }))
    }
}
