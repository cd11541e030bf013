//! An instance's output as parts of the node, and nodes, pass it on: where to begin, its pieces, and what is known of
//! their time. Nodes send these types: they keep their fields and order.

use bytes::Bytes;
use futures::stream::BoxStream;
use quorate_core::ids::{NodeId, SlotId, Token};
use quorate_core::units::WallMs;
use serde::{Deserialize, Serialize};

use super::SubmitError;

/// The part of an output that is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceLogQuery {
    /// Where it begins.
    pub from: InstanceLogStart,
    /// At most so many bytes.
    pub max_bytes: usize,
}

/// Where reading an output begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstanceLogStart {
    /// The oldest byte kept.
    Oldest,
    /// A byte counted from the first ever written; an earlier chunk's `end` follows it across rotations.
    Offset(u64),
    /// This many lines before the end.
    LastLines(u32),
    /// What was written then or later, as far as times are known.
    Since(WallMs),
    /// The first run under this token or a later one; the end if there was none.
    Run(Token),
}

impl InstanceLogStart {
    /// The last `tail` lines; 0 stands for all that is kept.
    pub fn from_tail(tail: u32) -> Self {
        if tail == 0 { Self::Oldest } else { Self::LastLines(tail) }
    }
}

/// A piece of output.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct InstanceLogChunk {
    /// Where it begins; beyond the offset asked for if that is rotated away.
    pub start: u64,
    /// What was written; may break a line.
    pub bytes: Vec<u8>,
    /// Where the next one begins.
    pub end: u64,
    /// When it was written, and where runs begin in it.
    pub notes: Vec<LogNote>,
}

/// The start of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunStart {
    /// The instance's token.
    pub token: Token,
    /// 0 for the first start under that token, then counting.
    pub restart: u32,
    /// How the run before it ended, such as `ended with code 3`; empty if that is not known.
    pub after: String,
}

/// What is known of an output from an offset on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogNote {
    /// Counted from the first byte ever written.
    pub offset: u64,
    /// When that byte came.
    pub at: WallMs,
    /// The run that begins there, if one does.
    pub start: Option<RunStart>,
}

/// A slot's output, as a reader asks for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceLogSelection {
    /// The slot whose output is wanted.
    pub slot: SlotId,
    /// The node to begin at; none for the one where it runs or last ran.
    pub node: Option<NodeId>,
    /// Where to begin.
    pub from: InstanceLogStart,
    /// Go on with new output as it comes, wherever the slot moves?
    pub follow: bool,
}

/// A piece of a slot's output with the node that has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceLogPart {
    /// Where it was written.
    pub node: NodeId,
    /// The offset of its first byte there.
    pub start: u64,
    /// May break a line.
    pub bytes: Bytes,
    /// When it was written, and where runs begin in it.
    pub notes: Vec<LogNote>,
}

/// A slot's output, piece by piece.
pub type InstanceLogStream = BoxStream<'static, Result<InstanceLogPart, SubmitError>>;
