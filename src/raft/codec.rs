//! Raft's encoding on disk and between nodes: Quorate's own versioned types, and their conversions to and from
//! openraft's types. Every message starts with a version byte. An unknown version is rejected with an error that names
//! the version.

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::vote::RaftLeaderId;
use quorate_model::encoding::{append_encoded, describe_damage};
use quorate_model::ids::Endpoint;
use quorate_model::level::{FeatureLevel, later_level};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::types::{
    LogEntry, LogId, MemberEndpoints, Membership, Proposals, RaftPayload, RaftVote, SnapshotMeta,
    StoredMembership, TypeConfig,
};

/// The version that this release writes. Every later release must still be able to read it.
pub const VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftCodecError {
    #[error("{what} is empty")]
    Empty {
        /// What was expected.
        what: &'static str,
    },
    /// Written by a release that this one does not know.
    #[error("{what} has version {version}, this release reads up to {VERSION}; upgrade this node")]
    Version {
        /// What was expected.
        what: &'static str,
        /// The version found.
        version: u8,
    },
    /// The input is corrupt, or is not this kind of message.
    #[error("{what} is damaged: {reason}")]
    Damaged {
        /// What was expected.
        what: &'static str,
        reason: String,
    },
}

/// A type with a fixed form on disk or on the wire.
pub trait WireFormat: Serialize + DeserializeOwned {
    /// The type's name in errors.
    const WHAT: &'static str;

    /// Encodes the version byte followed by the value.
    fn encode(&self) -> Bytes {
        // Serialising into a growing vector fails only for types that these shapes do not contain.
        append_encoded(vec![VERSION], self).map(Bytes::from).unwrap_or_default()
    }

    /// Reads what `encode` wrote.
    fn decode(bytes: &[u8]) -> Result<Self, RaftCodecError> {
        let what = Self::WHAT;
        match bytes.split_first() {
            None => Err(RaftCodecError::Empty { what }),
            Some((&VERSION, rest)) => postcard::from_bytes(rest).map_err(|error| RaftCodecError::Damaged {
                what,
                reason: describe_damage(&error).to_owned(),
            }),
            Some((&version, _)) => Err(RaftCodecError::Version { what, version }),
        }
    }
}

macro_rules! wire {
    ($($name:ty = $what:literal),* $(,)?) => {
        $(impl WireFormat for $name { const WHAT: &'static str = $what; })*
    };
}

wire!(
    VoteV1 = "a vote",
    Option<LogIdV1> = "a log position",
    EntryV1 = "a log entry",
    AppendRequestV1 = "an append",
    AppendResponseV1 = "an answer to an append",
    VoteRequestV1 = "a request for a vote",
    VoteResponseV1 = "an answer to a request for a vote",
    TransferRequestV1 = "a transfer of leadership",
    TransferResponseV1 = "an answer to a transfer of leadership",
    SnapshotHeaderV1 = "a snapshot's head",
    SnapshotMetaV1 = "a snapshot's description",
    IdentityV1 = "the identity of a raft folder",
);

/// A log position. The greater one belongs to the log that Raft prefers in an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogIdV1 {
    pub term: u64,
    pub index: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteV1 {
    pub term: u64,
    pub node: u64,
    pub committed: bool,
}

/// Voters and learners. There are two voter sets during a joint membership change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipV1 {
    pub voters: Vec<Vec<u64>>,
    pub nodes: Vec<(u64, Vec<Endpoint>)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PayloadV1 {
    Blank,
    Proposals(Vec<Bytes>),
    Membership(MembershipV1),
    /// Proposals of which at least one requires this feature level. A release that does not know the level must neither
    /// store nor skip them, because its State would diverge from that of the other nodes.
    LaterProposals(FeatureLevel, Vec<Bytes>),
}

impl PayloadV1 {
    fn from_proposals(proposals: Vec<Bytes>) -> Self {
        match proposals.iter().filter_map(|proposal| later_level(proposal)).max() {
            None => Self::Proposals(proposals),
            Some(level) => Self::LaterProposals(level, proposals),
        }
    }
}

/// Empties each proposal that requires a higher feature level than its entry declares. Such a proposal was accepted by
/// a leader that could not decode it, so no node may apply it.
fn blank_later_proposals(level: FeatureLevel, mut proposals: Vec<Bytes>) -> Vec<Bytes> {
    for proposal in &mut proposals {
        if later_level(proposal).is_some_and(|own| own > level) {
            *proposal = Bytes::new();
        }
    }
    proposals
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryV1 {
    pub id: LogIdV1,
    pub payload: PayloadV1,
}

/// A leader's append request. Without entries, it is a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendRequestV1 {
    pub vote: VoteV1,
    pub previous: Option<LogIdV1>,
    pub committed: Option<LogIdV1>,
    pub entries: Vec<EntryV1>,
}

impl AppendRequestV1 {
    /// Encodes the append, followed by the last entry that its receiver has lost in a revert, if it has lost any.
    /// Releases before 0.9 ignore the bytes after an append.
    pub fn encode_with_loss(&self, lost: Option<LogIdV1>) -> Bytes {
        match lost {
            None => self.encode(),
            Some(_) => [self.encode(), lost.encode()].concat().into(),
        }
    }

    /// Reads what `encode_with_loss` wrote.
    pub fn decode_with_loss(bytes: &[u8]) -> Result<(Self, Option<LogIdV1>), RaftCodecError> {
        let body =
            bytes.strip_prefix(&[VERSION]).and_then(|body| postcard::take_from_bytes::<Self>(body).ok());
        match body {
            Some((append, [])) => Ok((append, None)),
            Some((append, rest)) => Ok((append, <Option<LogIdV1>>::decode(rest)?)),
            None => Self::decode(bytes).map(|append| (append, None)),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendResponseV1 {
    Success,
    Partial(Option<LogIdV1>),
    Conflict,
    HigherVote(VoteV1),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequestV1 {
    pub vote: VoteV1,
    pub last: Option<LogIdV1>,
    pub transfer: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteResponseV1 {
    pub vote: VoteV1,
    pub granted: bool,
    pub last: Option<LogIdV1>,
}

/// A leader's request that `to` take over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferRequestV1 {
    pub from: VoteV1,
    pub to: u64,
    pub last: Option<LogIdV1>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferResponseV1 {
    Accepted,
    VoteChanged { expected: VoteV1, actual: VoteV1 },
    NotFlushed { expected: Option<LogIdV1>, actual: Option<LogIdV1> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMetaV1 {
    pub last: Option<LogIdV1>,
    pub membership_at: Option<LogIdV1>,
    pub membership: MembershipV1,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeaderV1 {
    pub vote: VoteV1,
    pub meta: SnapshotMetaV1,
    pub length: u64,
    pub hash: u64,
}

/// The cluster and node that own a Raft directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityV1 {
    pub cluster: String,
    pub node: u64,
}

impl From<&LogId> for LogIdV1 {
    fn from(id: &LogId) -> Self {
        Self { term: id.committed_leader_id().term, index: id.index() }
    }
}

impl From<LogIdV1> for LogId {
    fn from(id: LogIdV1) -> Self {
        LogId::new_term_index(id.term, id.index)
    }
}

pub fn to_log_id_v1(id: Option<&LogId>) -> Option<LogIdV1> {
    id.map(LogIdV1::from)
}

pub fn from_log_id_v1(id: Option<LogIdV1>) -> Option<LogId> {
    id.map(LogId::from)
}

impl From<&RaftVote> for VoteV1 {
    fn from(vote: &RaftVote) -> Self {
        Self { term: vote.leader_id.term, node: vote.leader_id.voted_for, committed: vote.committed }
    }
}

impl From<VoteV1> for RaftVote {
    fn from(vote: VoteV1) -> Self {
        let leader_id = RaftLeaderId::new(vote.term, vote.node);
        RaftVote { leader_id, committed: vote.committed }
    }
}

impl From<&Membership> for MembershipV1 {
    fn from(membership: &Membership) -> Self {
        let voters = membership.get_joint_config().iter().map(|set| set.iter().copied().collect());
        let nodes = membership.nodes().map(|(id, member)| (*id, member.endpoints.clone()));
        Self { voters: voters.collect(), nodes: nodes.collect() }
    }
}

impl TryFrom<MembershipV1> for Membership {
    type Error = RaftCodecError;
    fn try_from(membership: MembershipV1) -> Result<Self, RaftCodecError> {
        if membership.voters.is_empty() && membership.nodes.is_empty() {
            return Ok(Membership::default());
        }
        let voters = membership.voters.into_iter().map(|set| set.into_iter().collect()).collect();
        let nodes: std::collections::BTreeMap<u64, MemberEndpoints> =
            membership.nodes.into_iter().map(|(id, endpoints)| (id, MemberEndpoints { endpoints })).collect();
        Membership::new(voters, nodes)
            .map_err(|error| RaftCodecError::Damaged { what: "a membership", reason: error.to_string() })
    }
}

impl From<&LogEntry> for EntryV1 {
    fn from(entry: &LogEntry) -> Self {
        let payload = match &entry.payload {
            RaftPayload::Blank => PayloadV1::Blank,
            RaftPayload::Normal(proposals) => PayloadV1::from_proposals(proposals.0.clone()),
            RaftPayload::Membership(membership) => PayloadV1::Membership(membership.into()),
        };
        Self { id: (&entry.log_id).into(), payload }
    }
}

impl EntryV1 {
    /// Converts the entry to openraft's type.
    pub fn into_entry(self) -> Result<LogEntry, RaftCodecError> {
        let payload = match self.payload {
            PayloadV1::Blank => RaftPayload::Blank,
            PayloadV1::Proposals(proposals) => {
                RaftPayload::Normal(Proposals(blank_later_proposals(FeatureLevel::FIRST, proposals)))
            }
            PayloadV1::LaterProposals(level, proposals) if level <= FeatureLevel::NEWEST => {
                RaftPayload::Normal(Proposals(blank_later_proposals(level, proposals)))
            }
            PayloadV1::LaterProposals(level, _) => {
                return Err(RaftCodecError::Version { what: EntryV1::WHAT, version: level.0 });
            }
            PayloadV1::Membership(membership) => RaftPayload::Membership(membership.try_into()?),
        };
        Ok(LogEntry { log_id: self.id.into(), payload })
    }
}

impl From<&AppendEntriesRequest<TypeConfig>> for AppendRequestV1 {
    fn from(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: (&request.vote).into(),
            previous: to_log_id_v1(request.prev_log_id.as_ref()),
            committed: to_log_id_v1(request.leader_commit.as_ref()),
            entries: request.entries.iter().map(EntryV1::from).collect(),
        }
    }
}

impl TryFrom<AppendRequestV1> for AppendEntriesRequest<TypeConfig> {
    type Error = RaftCodecError;
    fn try_from(append: AppendRequestV1) -> Result<Self, RaftCodecError> {
        Ok(Self {
            vote: append.vote.into(),
            prev_log_id: from_log_id_v1(append.previous),
            leader_commit: from_log_id_v1(append.committed),
            entries: append.entries.into_iter().map(EntryV1::into_entry).collect::<Result<_, _>>()?,
        })
    }
}

impl From<&AppendResult<TypeConfig>> for AppendResponseV1 {
    /// A follower stores all entries of an append or none. The hint is dropped, because earlier releases cannot read it.
    fn from(answer: &AppendResult<TypeConfig>) -> Self {
        match answer {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl AppendResponseV1 {
    /// Converts the answer to an append that followed `previous` and ended with `last`.
    pub fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Result<AppendResult<TypeConfig>, RaftCodecError> {
        match (self, previous) {
            (Self::Success, _) => Ok(Ok(last)),
            (Self::Partial(upto), _) => Ok(Ok(from_log_id_v1(upto))),
            (Self::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote.into()))),
            (Self::Conflict, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (Self::Conflict, None) => Err(RaftCodecError::Damaged {
                what: Self::WHAT,
                reason: "the beginning of a log cannot conflict".to_owned(),
            }),
        }
    }
}

impl From<&VoteRequest<TypeConfig>> for VoteRequestV1 {
    fn from(request: &VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: (&request.vote).into(),
            last: to_log_id_v1(request.last_log_id.as_ref()),
            transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl From<VoteRequestV1> for VoteRequest<TypeConfig> {
    fn from(request: VoteRequestV1) -> Self {
        // `elections` decides what a transfer may skip.
        Self::new(request.vote.into(), from_log_id_v1(request.last))
    }
}

impl From<&VoteResponse<TypeConfig>> for VoteResponseV1 {
    fn from(answer: &VoteResponse<TypeConfig>) -> Self {
        let last = to_log_id_v1(answer.last_log_id.as_ref());
        Self { vote: (&answer.vote).into(), granted: answer.vote_granted, last }
    }
}

impl From<VoteResponseV1> for VoteResponse<TypeConfig> {
    fn from(answer: VoteResponseV1) -> Self {
        Self {
            vote: answer.vote.into(),
            vote_granted: answer.granted,
            last_log_id: from_log_id_v1(answer.last),
        }
    }
}

impl From<&TransferLeaderRequest<TypeConfig>> for TransferRequestV1 {
    fn from(request: &TransferLeaderRequest<TypeConfig>) -> Self {
        let last = to_log_id_v1(request.last_log_id());
        Self { from: request.from_leader().into(), to: *request.to_node_id(), last }
    }
}

impl From<TransferRequestV1> for TransferLeaderRequest<TypeConfig> {
    fn from(transfer: TransferRequestV1) -> Self {
        Self::new(transfer.from.into(), transfer.to, from_log_id_v1(transfer.last))
    }
}

impl From<&TransferLeaderResponse<TypeConfig>> for TransferResponseV1 {
    fn from(answer: &TransferLeaderResponse<TypeConfig>) -> Self {
        use openraft::raft::TransferLeaderError::{LogNotFlushed, VoteChanged};
        match answer {
            Ok(()) => Self::Accepted,
            Err(VoteChanged { expected, actual }) => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            Err(LogNotFlushed { expected, actual }) => Self::NotFlushed {
                expected: to_log_id_v1(expected.as_ref()),
                actual: to_log_id_v1(actual.as_ref()),
            },
        }
    }
}

impl From<TransferResponseV1> for TransferLeaderResponse<TypeConfig> {
    fn from(answer: TransferResponseV1) -> Self {
        use openraft::raft::TransferLeaderError::{LogNotFlushed, VoteChanged};
        match answer {
            TransferResponseV1::Accepted => Ok(()),
            TransferResponseV1::VoteChanged { expected, actual } => {
                Err(VoteChanged { expected: expected.into(), actual: actual.into() })
            }
            TransferResponseV1::NotFlushed { expected, actual } => {
                Err(LogNotFlushed { expected: from_log_id_v1(expected), actual: from_log_id_v1(actual) })
            }
        }
    }
}

impl From<&SnapshotMeta> for SnapshotMetaV1 {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            last: to_log_id_v1(meta.last_log_id.as_ref()),
            membership_at: to_log_id_v1(meta.last_membership.log_id().as_ref()),
            membership: meta.last_membership.membership().into(),
        }
    }
}

impl TryFrom<SnapshotMetaV1> for SnapshotMeta {
    type Error = RaftCodecError;
    fn try_from(meta: SnapshotMetaV1) -> Result<Self, RaftCodecError> {
        let membership =
            StoredMembership::new(from_log_id_v1(meta.membership_at), meta.membership.try_into()?);
        Ok(SnapshotMeta { last_log_id: from_log_id_v1(meta.last), last_membership: membership })
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Segment;

    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn membership() -> MembershipV1 {
        let segment = Segment::new("lan").unwrap();
        let endpoint = Endpoint { segment, host: "10.0.0.1".to_owned(), port: 7000 };
        MembershipV1 { voters: vec![vec![1, 2]], nodes: vec![(1, vec![endpoint]), (2, vec![])] }
    }

    /// Golden bytes: what a release wrote, later ones must read.
    #[test]
    fn version_1_is_written_and_read_as_it_always_was() {
        let id = LogIdV1 { term: 3, index: 300 };
        let vote = VoteV1 { term: 3, node: 2, committed: true };
        let entries = [
            (PayloadV1::Blank, "0103ac0200"),
            (PayloadV1::Proposals(vec![Bytes::from_static(b"ab"), Bytes::new()]), "0103ac02010202616200"),
            (PayloadV1::Membership(membership()), "0103ac02020102010202010103"),
        ];
        for (payload, golden) in entries {
            let entry = EntryV1 { id, payload };
            let written = entry.encode();
            assert!(hex(&written).starts_with(golden), "{} is not {golden}", hex(&written));
            assert_eq!(EntryV1::decode(&written).unwrap(), entry);
            let there = entry.clone().into_entry().unwrap();
            assert_eq!(EntryV1::from(&there), entry);
        }
        assert_eq!(hex(&vote.encode()), "01030201");
        let append = AppendRequestV1 { vote, previous: Some(id), committed: None, entries: vec![] };
        assert_eq!(hex(&append.encode()), "010302010103ac020000");
        assert_eq!(hex(&AppendResponseV1::HigherVote(vote).encode()), "0103030201");
        let meta = SnapshotMetaV1 { last: Some(id), membership_at: None, membership: membership() };
        let golden = "010103ac02000102010202010103";
        assert!(hex(&meta.encode()).starts_with(golden), "{}", hex(&meta.encode()));
    }

    /// What release 0.1 reads of an entry.
    #[derive(Debug, Deserialize)]
    #[expect(dead_code, reason = "whether it can be read is all that counts")]
    enum FirstPayload {
        Blank,
        Proposals(Vec<Bytes>),
        Membership(MembershipV1),
    }

    #[test]
    fn a_release_cannot_store_proposals_of_a_level_that_it_does_not_know() {
        let entry = |proposals: &[&'static [u8]]| {
            let proposals = proposals.iter().map(|proposal| Bytes::from_static(proposal)).collect();
            LogEntry {
                log_id: LogId::new_term_index(3, 300),
                payload: RaftPayload::Normal(Proposals(proposals)),
            }
        };
        let read_by_first = |entry: &LogEntry| {
            let bytes = EntryV1::from(entry).encode();
            postcard::from_bytes::<(LogIdV1, FirstPayload)>(&bytes[1..]).is_ok()
        };
        assert!(read_by_first(&entry(&[b"\x03put"])));
        let later = entry(&[b"\x03put", b"\x04raise"]);
        assert!(!read_by_first(&later));
        let there = EntryV1::decode(&EntryV1::from(&later).encode()).unwrap();
        assert_eq!(there.clone().into_entry().unwrap(), later);
        // Nor can this one, once there are later ones.
        let PayloadV1::LaterProposals(_, proposals) = there.payload else { panic!("{there:?}") };
        let unknown = FeatureLevel(FeatureLevel::NEWEST.0 + 1);
        let payload = PayloadV1::LaterProposals(unknown, proposals.clone());
        assert!(EntryV1 { id: there.id, payload }.into_entry().is_err());
        // A leader of release 0.1 lets in what it cannot read, and does not say so.
        let blind = EntryV1 { id: there.id, payload: PayloadV1::Proposals(proposals) };
        assert_eq!(blind.into_entry().unwrap(), entry(&[b"\x03put", b""]));
    }

    #[test]
    fn unknown_versions_and_damage_are_named() {
        let vote = VoteV1 { term: 1, node: 1, committed: false };
        let mut bytes = vote.encode().to_vec();
        bytes[0] = 2;
        let said = VoteV1::decode(&bytes).unwrap_err().to_string();
        assert!(said.contains("a vote has version 2"), "{said}");
        assert!(matches!(VoteV1::decode(&[]), Err(RaftCodecError::Empty { .. })));
        assert!(matches!(EntryV1::decode(&[VERSION, 0xff]), Err(RaftCodecError::Damaged { .. })));
    }
}
