//! The messages between nodes besides Raft.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_formats::report::{DataByNodeForm, DataForm, TaggedReportForm, TaggedReportsForm};
use quorate_host::ports::{InstanceLogChunk, InstanceLogStart, MigrationSocket, MigrationTarget};
use quorate_model::host_trouble::HostTrouble;
use quorate_model::ids::{
    BootId, ClusterId, DiskId, Endpoint, Epoch, InstanceId, MachineId, NodeId, OperationId, RaftId, Revision,
    SlotId,
};
use quorate_model::job::AgreedTime;
use quorate_model::lease::LeaseAnswer;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{NodeData, NodeReport, StateHash};
use quorate_model::reach::ReachRow;
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::NodeAdmission;
use quorate_state::plan_report::{Subject, Waiting};
use quorate_state::{ClusterSettings, HostMarks, PartUpdate, Rejection};
pub use quorate_transport::message::{decode_message, encode_message};
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// The largest message; one that claims more is refused.
pub const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;

/// Identifies the node that opens a heartbeat stream: its first message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatHello {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub raft_id: RaftId,
    pub disk: DiskId,
    pub machine: MachineId,
    pub boot: BootId,
    /// A random number chosen by each process, to distinguish two processes with one identity.
    pub process_nonce: u64,
    /// What tells its host from a clone. This has to be the last field: messages of releases before 0.9 end before it,
    /// and those releases ignore trailing bytes.
    #[serde(deserialize_with = "deserialize_optional_marks")]
    pub marks: HostMarks,
}

fn deserialize_optional_marks<'de, D: Deserializer<'de>>(from: D) -> Result<HostMarks, D::Error> {
    Ok(HostMarks::deserialize(from).unwrap_or_default())
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToLeader {
    /// The first message.
    Hello(Box<HeartbeatHello>),
    /// The node's report, sent periodically.
    Heartbeat(#[serde(with = "quorate_formats::stored")] Box<NodeReport>),
    /// Which nodes the sender reaches. Sent whenever its row is rebuilt.
    ReachRow(Arc<ReachRow>),
    /// The hashes of its State at recent revisions. Only for a leader that knows level 4.
    StateHashes(Vec<StateHash>),
    /// The data of deleted services that the sender keeps. Sent on change, and only to a leader that knows level 4.
    DeletedData(#[serde(with = "DataForm::<1>")] Arc<NodeData>),
    /// Whether a client watches the sender. Sent on change, and only to a leader that can withhold resource usage.
    Watched(bool),
    /// What the node's clock shows. A leader below level 11 is sent it only while there are jobs.
    WallClock(WallMs),
    /// In place of `DeletedData`, for a leader that knows level 8.
    StoredData(#[serde(with = "DataForm::<2>")] Arc<NodeData>),
    /// The problem of an agent's disk. Sent before each heartbeat while it lasts, to a leader that knows level 8.
    DiskTrouble(quorate_model::disk::DiskTrouble),
    /// In place of `StoredData`, for a leader that knows level 10.
    StoredCopies(#[serde(with = "DataForm::<3>")] Arc<NodeData>),
    /// In place of `StoredCopies`, for a leader that knows level 11.
    StoredSurveys(#[serde(with = "DataForm::<4>")] Arc<NodeData>),
    /// In place of `Heartbeat`, for a leader that knows level 14.
    TaggedHeartbeat(#[serde(with = "TaggedReportForm")] Box<NodeReport>),
    /// An agent asks for the names of services. Sent once, and only in a cluster that has them.
    WantsNames,
    /// In place of `StoredSurveys`, for a leader that knows level 16.
    StoredNumbers(#[serde(with = "DataForm::<5>")] Arc<NodeData>),
}

impl ToLeader {
    /// A heartbeat in the newest form that a leader of this level can read.
    pub fn of_report(report: NodeReport, level: FeatureLevel) -> Self {
        let report = Box::new(report);
        if level >= FeatureLevel::V0_12 { Self::TaggedHeartbeat(report) } else { Self::Heartbeat(report) }
    }

    /// What a node has on its disk, as far as a leader of this level can read it.
    pub fn of_stored_data(data: Arc<NodeData>, level: FeatureLevel) -> Self {
        if level >= FeatureLevel::V0_14 {
            Self::StoredNumbers(data)
        } else if level >= FeatureLevel::V0_9 {
            Self::StoredSurveys(data)
        } else if level >= FeatureLevel::V0_8 {
            Self::StoredCopies(data)
        } else if level >= FeatureLevel::V0_6 {
            Self::StoredData(data)
        } else {
            Self::DeletedData(data)
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromLeader {
    LeaseAnswer(LeaseAnswer),
    /// The reports of the other nodes, whether a lease is given or not.
    Report(Box<LeaderReport>),
    /// The receiver of the stream does not lead, or does not accept the node. The stream ends.
    Refused(String),
    /// The data of deleted services that each node keeps. Sent on change, and only to nodes that know level 4.
    DeletedData(#[serde(with = "DataByNodeForm::<1>")] BTreeMap<NodeId, Arc<NodeData>>),
    /// The node is no longer a member of the cluster. The stream ends. Only for nodes that know level 4.
    Removed,
    /// All withheld reports have been sent. This answers `Watched(true)`.
    CaughtUp,
    /// How an agent's part of State differs from the previous part on this stream. Only for agents.
    Part(Box<PartUpdate>),
    /// In place of `DeletedData`, for nodes that know level 8.
    StoredData(#[serde(with = "DataByNodeForm::<2>")] BTreeMap<NodeId, Arc<NodeData>>),
    /// In place of `StoredData`, for nodes that know level 10.
    StoredCopies(#[serde(with = "DataByNodeForm::<3>")] BTreeMap<NodeId, Arc<NodeData>>),
    /// The cluster's time and the problems of hosts, for nodes that know level 11.
    Hosts(HostsReport),
    /// In place of `StoredCopies`, for nodes that know level 11.
    StoredSurveys(#[serde(with = "DataByNodeForm::<4>")] BTreeMap<NodeId, Arc<NodeData>>),
    /// In place of `Report`, for nodes that know level 14.
    TaggedReport(
        #[serde(serialize_with = "TaggedLeaderReport::serialize", deserialize_with = "read_tagged_report")]
        Box<LeaderReport>,
    ),
    /// How the names differ from those sent before on this stream. This answers `WantsNames`.
    Names(Box<quorate_model::names::NameMapUpdate>),
    /// In place of `StoredSurveys`, for nodes that know level 16.
    StoredNumbers(#[serde(with = "DataByNodeForm::<5>")] BTreeMap<NodeId, Arc<NodeData>>),
}

impl FromLeader {
    /// The reports in the newest form that a node of this level can read.
    pub fn of_report(report: LeaderReport, level: FeatureLevel) -> Self {
        let report = Box::new(report);
        if level >= FeatureLevel::V0_12 { Self::TaggedReport(report) } else { Self::Report(report) }
    }
}

/// What the leader has found out about the hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostsReport {
    /// The time of the majority of the voters, once the leader has heard their clocks.
    pub time: Option<AgreedTime>,
    /// The reverted logs and wrong clocks.
    pub troubles: Vec<(NodeId, HostTrouble)>,
}

/// The reports that the leader forwards: only those that changed since the previous message on this stream.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LeaderReport {
    /// The revision that the leader has applied. No receiver reads it, but the wire format includes it.
    pub revision: Revision,
    /// Reports that changed.
    #[serde(with = "quorate_formats::stored")]
    pub reports: Vec<NodeReport>,
    /// How long ago each node was last heard, and last given a lease.
    pub ages: Vec<(NodeId, Millis, Option<Millis>)>,
    /// The leader's waiting report, if it changed.
    pub waiting: Option<BTreeMap<Subject, Vec<Waiting>>>,
    /// How long ago a quorum acknowledged the leader.
    pub quorum_ack_age: Option<Millis>,
    /// Which nodes reach which: rows that the node has not been sent, with their ages.
    pub rows: Vec<(Arc<ReachRow>, Millis)>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "LeaderReport")]
struct TaggedLeaderReport {
    revision: Revision,
    #[serde(with = "TaggedReportsForm")]
    reports: Vec<NodeReport>,
    ages: Vec<(NodeId, Millis, Option<Millis>)>,
    waiting: Option<BTreeMap<Subject, Vec<Waiting>>>,
    quorum_ack_age: Option<Millis>,
    rows: Vec<(Arc<ReachRow>, Millis)>,
}

fn read_tagged_report<'de, D: Deserializer<'de>>(from: D) -> Result<Box<LeaderReport>, D::Error> {
    TaggedLeaderReport::deserialize(from).map(Box::new)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmissionRequest {
    pub cluster: ClusterId,
    /// The node's own description.
    pub admission: NodeAdmission,
}

/// What an admitted node needs to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmissionReply {
    pub raft_id: RaftId,
    /// The members of Raft, so that the node can dial them before it has the log.
    pub members: Vec<(RaftId, Vec<Endpoint>)>,
    pub settings: ClusterSettings,
    /// A warning for the operator who adds the node.
    pub warning: Option<String>,
    pub epoch: Epoch,
}

/// The reply to a node that was admitted by a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrollmentReply {
    /// What every admitted node gets.
    pub admission: AdmissionReply,
    /// The cluster's secret.
    pub secret: String,
}

/// What a node asks of the leader for its callers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderRequest {
    Propose {
        /// Repeated in the answer.
        id: u64,
        /// In order, each as the log will hold it.
        #[serde(deserialize_with = "deserialize_proposals")]
        proposals: Vec<Bytes>,
    },
    /// Make a quorum round that begins now.
    Read {
        /// Repeated in the answer.
        id: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderReply {
    /// The outcomes of proposals, in their order.
    Proposed {
        id: u64,
        /// One answer for each proposal.
        answers: ProposalResults,
    },
    /// The outcome of a quorum round.
    Read {
        id: u64,
        /// The commit index when the round began.
        index: Result<u64, PeerRefusal>,
    },
}

/// The most proposals in one call. A longer list is refused while it is decoded, whatever length it claims.
pub const MAX_FORWARDED: usize = 4_096;

fn deserialize_proposals<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Bytes>, D::Error> {
    struct ProposalsVisitor;
    impl<'de> Visitor<'de> for ProposalsVisitor {
        type Value = Vec<Bytes>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {MAX_FORWARDED} proposals")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
            let mut found = Vec::new();
            while let Some(item) = items.next_element()? {
                if found.len() == MAX_FORWARDED {
                    return Err(A::Error::invalid_length(found.len() + 1, &self));
                }
                found.push(item);
            }
            Ok(found)
        }
    }
    from.deserialize_seq(ProposalsVisitor)
}

pub type ProposalResults = Vec<Result<Bytes, PeerRefusal>>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerRefusal {
    /// This node does not lead; names the leader if it knows one.
    NotLeader(Option<RaftId>),
    /// This node leads, but without a quorum. Nothing was appended.
    NoQuorum(String),
    /// It may have been appended.
    OutcomeUnknown(String),
    /// Larger than a log entry may be.
    TooLarge(u64),
    Stopping,
    /// A rule forbids it.
    Refused {
        /// The rule.
        because: String,
        remedy: String,
    },
    /// The log refused it.
    Rejected(Rejection),
}

/// Requests a running virtual machine, or asks whether it has left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveMigrationRequest {
    pub operation: OperationId,
    pub instance: InstanceId,
    /// The requesting node, which will run the machine.
    pub to: NodeId,
    /// Where the machine is to arrive there. `None` asks whether it has left if `operation` is 0, and otherwise for its disk.
    pub target: Option<MigrationTarget>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LiveMigrationStatus {
    Begun,
    /// The transfer is in progress.
    Sent {
        done: u64,
        total: u64,
    },
    /// The machine has left, and is paused on the other host.
    Left,
    /// The machine was not sent, and stays on the source.
    Stays(String),
    /// The disk of a machine that keeps it as state, which no release before 0.12 asks for.
    Disk(quorate_host::ports::DiskDescription),
}

/// The first message of a connection between two engines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenMigrationSocket {
    pub operation: OperationId,
    pub socket: MigrationSocket,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceLogRequest {
    pub slot: SlotId,
    /// How many of the last lines; 0 for all that is kept.
    pub tail: u32,
    pub follow: bool,
}

/// A piece of output, or why there is no more.
pub type InstanceLogPiece = Result<Vec<u8>, String>;

/// Asks for a slot's output from any point on. Release 0.1 knows [`InstanceLogRequest`] alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogChunkRequest {
    pub slot: SlotId,
    pub from: InstanceLogStart,
    pub follow: bool,
}

/// Asks for the access log that the front in `log.slot` keeps for a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessLogRequest {
    pub log: LogChunkRequest,
    pub service: quorate_model::ids::ServiceName,
}

/// A piece of output with its times, or why there is no more.
pub type LogChunkReply = Result<InstanceLogChunk, String>;

#[cfg(test)]
mod tests {
    use quorate_transport::message::DecodeError;

    use super::*;

    #[test]
    fn reports_are_tagged_only_for_a_peer_that_can_read_them() {
        let report = NodeReport::new("n1".parse().unwrap(), BootId::default());
        let forwarded = LeaderReport { reports: vec![report.clone()], ..LeaderReport::default() };
        for (level, is_tagged) in [(FeatureLevel::V0_11, false), (FeatureLevel::V0_12, true)] {
            let up = ToLeader::of_report(report.clone(), level);
            assert_eq!(matches!(up, ToLeader::TaggedHeartbeat(_)), is_tagged);
            assert_eq!(decode_message::<ToLeader>(&encode_message(&up)), Ok(up));
            let down = FromLeader::of_report(forwarded.clone(), level);
            assert_eq!(matches!(down, FromLeader::TaggedReport(_)), is_tagged);
            assert_eq!(decode_message::<FromLeader>(&encode_message(&down)), Ok(down));
        }
    }

    #[test]
    fn garbage_is_an_error_and_never_a_panic() {
        assert!(matches!(decode_message::<ToLeader>(&[]), Err(DecodeError::Damaged(_))));
        assert_eq!(decode_message::<ToLeader>(&[9, 1, 2]), Err(DecodeError::UnknownVersion(9)));
        let mut bytes = encode_message(&FromLeader::Refused("not the leader".to_owned()));
        assert_eq!(
            decode_message::<FromLeader>(&bytes),
            Ok(FromLeader::Refused("not the leader".to_owned()))
        );
        for cut in 1..bytes.len() {
            assert!(decode_message::<FromLeader>(&bytes[..cut]).is_err());
        }
        for at in 1..bytes.len() {
            bytes[at] = 0xff;
            let _never_panics = decode_message::<FromLeader>(&bytes);
        }
    }

    #[test]
    fn more_proposals_than_one_call_may_carry_are_refused_while_they_are_read() {
        let encode_request = |count| {
            let asked = LeaderRequest::Propose { id: 3, proposals: vec![Bytes::new(); count] };
            (encode_message(&asked), asked)
        };
        let (bytes, asked) = encode_request(MAX_FORWARDED);
        assert_eq!(decode_message::<LeaderRequest>(&bytes), Ok(asked));
        let refused = decode_message::<LeaderRequest>(&encode_request(MAX_FORWARDED + 1).0);
        assert!(matches!(refused, Err(DecodeError::Damaged(_))), "{refused:?}");
    }
}
