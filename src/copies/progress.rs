//! Counts the bytes of a pass as its pieces arrive.

use crate::protocol::StatePiece;
use crate::steps::TreeStep;

#[derive(Default)]
pub struct CopyProgress {
    /// The bytes of files that came over the network.
    pub sent: u64,
    /// The bytes that the other node has yet to send or to skip.
    left: u64,
    total: u64,
}

impl CopyProgress {
    /// Counts a piece that has arrived.
    pub fn add_piece(&mut self, piece: &StatePiece) {
        match piece {
            StatePiece::Total { bytes, .. } => {
                self.total = *bytes;
                self.left = *bytes;
            }
            StatePiece::Steps(steps) => steps.iter().for_each(|step| self.add_step(step)),
            StatePiece::Bytes(bytes) => self.add_sent(bytes.len() as u64),
            StatePiece::Hole(count) | StatePiece::Kept(count) | StatePiece::Unchanged(count) => {
                self.add_skipped(*count);
            }
            StatePiece::End { .. } => self.left = 0,
            StatePiece::Entry(_)
            | StatePiece::Folder { .. }
            | StatePiece::File { .. }
            | StatePiece::Link { .. }
            | StatePiece::Changes
            | StatePiece::ChangedFile(_)
            | StatePiece::Removed(_)
            | StatePiece::ManifestPatch(_)
            | StatePiece::Manifest(_) => {}
        }
    }

    pub(crate) fn add_step(&mut self, step: &TreeStep) {
        match step {
            TreeStep::Bytes(bytes) => self.add_sent(bytes.len() as u64),
            TreeStep::Hole(count) | TreeStep::Kept(count) | TreeStep::Unchanged(count) => {
                self.add_skipped(*count);
            }
            TreeStep::CreateFolder(_)
            | TreeStep::Enter { .. }
            | TreeStep::Leave
            | TreeStep::Create(_)
            | TreeStep::Change(_)
            | TreeStep::HardLink { .. }
            | TreeStep::Remove(_) => {}
        }
    }

    fn add_sent(&mut self, count: u64) {
        self.sent += count;
        self.add_skipped(count);
    }

    /// Files may have grown since the total was announced.
    fn add_skipped(&mut self, count: u64) {
        self.left = self.left.saturating_sub(count);
    }

    /// How much of the pass has been sent or skipped.
    pub fn percent(&self) -> u8 {
        (u128::from(self.total - self.left) * 100 / u128::from(self.total.max(1))) as u8
    }

    /// The bytes that have been sent or skipped, and those of the whole pass.
    pub fn count_with_unchanged(&self) -> (u64, u64) {
        ((self.total - self.left).max(self.sent), self.total.max(self.sent))
    }

    /// The most that this pass will send. It shrinks with each hole and each unchanged block.
    pub fn most(&self) -> u64 {
        self.sent.saturating_add(self.left)
    }
}
