//! Counts the bytes of a pass as its pieces arrive.

use crate::protocol::StatePiece;

/// The progress of one pass.
#[derive(Default)]
pub struct CopyProgress {
    /// The bytes of files that came over the network.
    pub sent: u64,
    /// The bytes that the other node has yet to send or to skip.
    left: u64,
}

impl CopyProgress {
    /// Counts a piece that has arrived.
    pub fn add_piece(&mut self, piece: &StatePiece) {
        match piece {
            StatePiece::Total { bytes, .. } => self.left = *bytes,
            StatePiece::Bytes(bytes) => {
                self.sent += bytes.len() as u64;
                self.left = self.left.saturating_sub(bytes.len() as u64);
            }
            StatePiece::Hole(count) | StatePiece::Kept(count) | StatePiece::Unchanged(count) => {
                self.left = self.left.saturating_sub(*count);
            }
            StatePiece::End { .. } => self.left = 0,
            StatePiece::Entry(_)
            | StatePiece::Folder { .. }
            | StatePiece::File { .. }
            | StatePiece::Link { .. }
            | StatePiece::Changes
            | StatePiece::ChangedFile(_)
            | StatePiece::Removed(_)
            | StatePiece::Manifest(_) => {}
        }
    }

    /// The most that this pass will send. It shrinks with each hole and each unchanged block.
    pub fn most(&self) -> u64 {
        self.sent.saturating_add(self.left)
    }
}
