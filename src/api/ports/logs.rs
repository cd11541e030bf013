//! The types in which a client requests and receives the output of a slot.

use bytes::Bytes;
use futures::stream::BoxStream;
use quorate_host::ports::{InstanceLogStart, LogNote};
use quorate_model::ids::{NodeId, ServiceName, SlotId};

use super::SubmitError;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceLogSelection {
    pub slot: SlotId,
    /// The node to start reading from; `None` for the node where the slot runs or last ran.
    pub node: Option<NodeId>,
    pub from: InstanceLogStart,
    /// True to keep streaming new output, even if the slot moves to another node.
    pub follow: bool,
    /// True to follow a service's only instance into the other slot of its pair.
    pub across_slots: bool,
    /// Reads the access log that this slot's front keeps for that service, instead of the slot's output.
    pub access_of: Option<ServiceName>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceLogPart {
    pub slot: SlotId,
    /// The node on which the output was written.
    pub node: NodeId,
    /// The offset of the first byte in that node's log.
    pub start: u64,
    /// The bytes, which may start or end in the middle of a line.
    pub bytes: Bytes,
    /// Timestamps and the starts of runs within this chunk.
    pub notes: Vec<LogNote>,
}

pub type InstanceLogStream = BoxStream<'static, Result<InstanceLogPart, SubmitError>>;
