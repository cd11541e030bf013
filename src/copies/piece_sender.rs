//! Packs the steps of one pass into pieces, in the format that the other node knows.

use std::time::{Duration, Instant};

use crate::blocks::STEP_BYTES;
use crate::digest::StateDigest;
use crate::old_sender::OldFormatEncoder;
use crate::protocol::{CopyFormat, StatePiece};
use crate::steps::{Attribute, LeafEntry, LeafKind, Metadata, TreeStep};
use crate::tuning::Tuning;

/// Steps wait at most this long for others, so that the stream does not seem to stall.
const MAX_DELAY: Duration = Duration::from_millis(250);

/// Takes the pieces of a pass.
pub(crate) type PieceSink<'a> = dyn FnMut(StatePiece) -> anyhow::Result<()> + 'a;

/// One pass on its way to the other node.
pub(crate) struct PieceSender<'a, 's> {
    send: &'a mut PieceSink<'s>,
    digest: StateDigest,
    /// Only for a node that does not know steps.
    old_format: Option<OldFormatEncoder>,
    /// A message costs far more than a small file, so steps are sent together.
    waiting: Vec<TreeStep>,
    waiting_bytes: usize,
    most_steps: usize,
    last_sent: Instant,
}

impl<'a, 's> PieceSender<'a, 's> {
    pub(crate) fn new(format: CopyFormat, tuning: &Tuning, send: &'a mut PieceSink<'s>) -> Self {
        Self {
            send,
            digest: StateDigest::default(),
            old_format: (format != CopyFormat::Steps).then(|| OldFormatEncoder::new(format)),
            waiting: Vec::new(),
            waiting_bytes: 0,
            most_steps: tuning.steps_per_piece,
            last_sent: Instant::now(),
        }
    }

    pub(crate) fn send_piece(&mut self, piece: StatePiece) -> anyhow::Result<()> {
        assert!(self.waiting.is_empty(), "no piece overtakes a step");
        self.digest.add_piece(&piece);
        (self.send)(piece)?;
        self.last_sent = Instant::now();
        Ok(())
    }

    pub(crate) fn send_step(&mut self, step: TreeStep) -> anyhow::Result<()> {
        if let Some(encoder) = &mut self.old_format {
            return encoder.encode(step)?.into_iter().try_for_each(|piece| self.send_piece(piece));
        }
        if step != TreeStep::Unchanged(0) {
            self.waiting_bytes += estimate_bytes(&step);
            self.waiting.push(step);
        }
        let is_full = self.waiting_bytes >= STEP_BYTES || self.waiting.len() >= self.most_steps;
        if is_full || self.last_sent.elapsed() >= MAX_DELAY {
            self.send_waiting()?;
        }
        Ok(())
    }

    /// Tells the other node that the pass is still in progress, if it has heard nothing for a while.
    pub(crate) fn keep_alive(&mut self) -> anyhow::Result<()> {
        if self.last_sent.elapsed() >= 8 * MAX_DELAY {
            self.send_step(TreeStep::Unchanged(0))
        } else {
            Ok(())
        }
    }

    fn send_waiting(&mut self) -> anyhow::Result<()> {
        self.waiting_bytes = 0;
        let steps = std::mem::take(&mut self.waiting);
        self.send_piece(StatePiece::Steps(steps))
    }

    /// Sends a piece that follows all steps.
    pub(crate) fn send_last(&mut self, piece: StatePiece) -> anyhow::Result<()> {
        if !self.waiting.is_empty() {
            self.send_waiting()?;
        }
        self.send_piece(piece)
    }

    /// Ends the pass.
    pub(crate) fn finish(mut self) -> anyhow::Result<()> {
        if !self.waiting.is_empty() {
            self.send_waiting()?;
        }
        (self.send)(StatePiece::End { digest: self.digest.to_hex() })
    }
}

/// Counts the parts of a step that can be large.
fn estimate_bytes(step: &TreeStep) -> usize {
    let of_attribute = |attribute: &Attribute| match attribute {
        Attribute::Plain { name, value } => name.len() + value.len(),
        Attribute::AccessList(rules) | Attribute::DefaultList(rules) => 32 * rules.len(),
        Attribute::Capabilities { sets, .. } => sets.len(),
    };
    let of_metadata = |metadata: &Metadata| metadata.attributes.iter().map(of_attribute).sum::<usize>();
    match step {
        TreeStep::Enter { name, metadata } => name.len() + of_metadata(metadata),
        TreeStep::Create(LeafEntry { name, kind, metadata })
        | TreeStep::Change(LeafEntry { name, kind, metadata }) => {
            let target = if let LeafKind::Link(to) = kind { to.len() } else { 0 };
            name.len() + target + of_metadata(metadata)
        }
        TreeStep::HardLink { name, first } => name.len() + first.len(),
        TreeStep::CreateFolder(bytes) | TreeStep::Remove(bytes) | TreeStep::Bytes(bytes) => bytes.len(),
        TreeStep::Leave | TreeStep::Hole(_) | TreeStep::Kept(_) | TreeStep::Unchanged(_) => 0,
    }
}
