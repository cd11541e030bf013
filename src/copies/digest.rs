//! The digest that both ends of a state copy compute.

use quorate_transport::message::encode_message;
use ring::digest::{Context, SHA256};

use crate::protocol::StatePiece;

/// The digest of a state copy, which shows whether the copy was damaged in transit.
pub(crate) struct StateDigest(Context);

impl Default for StateDigest {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl StateDigest {
    /// Adds a piece. Both the sender and the receiver call this for each piece.
    pub(crate) fn add_piece(&mut self, piece: &StatePiece) {
        match piece {
            StatePiece::Total { .. } | StatePiece::End { .. } => {}
            StatePiece::Folder { path, .. } => self.add_entry(b'd', path),
            StatePiece::File { path, .. } => self.add_entry(b'f', path),
            StatePiece::Link { path, to } => {
                self.add_entry(b'l', path);
                self.0.update(to.as_bytes());
            }
            StatePiece::Bytes(bytes) => self.0.update(bytes),
            StatePiece::Entry(_)
            | StatePiece::Hole(_)
            | StatePiece::Changes
            | StatePiece::ChangedFile(_)
            | StatePiece::Kept(_)
            | StatePiece::Unchanged(_)
            | StatePiece::Removed(_)
            | StatePiece::Steps(_)
            | StatePiece::ManifestPatch(_)
            | StatePiece::Manifest(_) => self.0.update(&encode_message(piece)),
        }
    }

    fn add_entry(&mut self, kind: u8, path: &str) {
        self.0.update(&[kind]);
        self.0.update(&(path.len() as u64).to_le_bytes());
        self.0.update(path.as_bytes());
    }

    /// The digest as text.
    pub(crate) fn to_hex(&self) -> String {
        self.0.clone().finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}
