//! What members say to one another, inside the seal. postcard describes nothing: a type here keeps its fields and their
//! order for ever, and a new variant goes last.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::coordinate::PackedCoordinate;
use crate::event::{QueryId, UserEvent};
use crate::keyring::{KeyId, Keyring};
use crate::member::{MemberFilter, MemberTags};

/// One life of a member. Failure is final for it: a member that was declared failed goes on with a higher generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerIdentity {
    pub(crate) address: SocketAddr,
    #[serde(with = "postcard::fixint::le")]
    pub(crate) generation: u32,
}

/// What a member says of itself. Only the member changes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberRecord {
    pub(crate) name: String,
    pub(crate) peer: PeerIdentity,
    pub(crate) version: u32,
    pub(crate) tags: MemberTags,
    /// The one that it seals with first.
    pub(crate) keys: Vec<KeyId>,
}

impl MemberRecord {
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        (self.peer.generation, self.version) > (other.peer.generation, other.version)
    }
}

/// News that each member passes on when it first hears it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Rumour {
    Record(MemberRecord),
    Accusation {
        peer: PeerIdentity,
        incarnation: u16,
        accuser: String,
    },
    Failed {
        peer: PeerIdentity,
        incarnation: u16,
        accusers: Vec<String>,
    },
    Left {
        peer: PeerIdentity,
        name: String,
        is_pruned: bool,
    },
    /// With a nonce, which tells apart events of the same time.
    Event(u32, UserEvent),
    Query(QueryRumour),
    Keys(Keyring),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct QueryRumour {
    pub(crate) id: QueryId,
    pub(crate) from: String,
    pub(crate) reply_to: SocketAddr,
    pub(crate) name: String,
    #[serde(with = "serde_bytes")]
    pub(crate) payload: Vec<u8>,
    pub(crate) filter: MemberFilter,
    pub(crate) timeout_ms: u32,
}

/// What the sender of a check believes of its receiver.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum CheckReason {
    Doubt,
    SuspectAt(u16),
    Gone,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum QueryReply {
    Acknowledged,
    Declined,
    Answered(#[serde(with = "serde_bytes")] Vec<u8>),
    Failed,
}

/// One packet.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum WireMessage {
    /// A message of foca's, and what travels with it.
    Swim {
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
        rumours: Vec<Rumour>,
        coordinate: Option<PackedCoordinate>,
    },
    /// Answers a request to probe somebody. So the prober knows that it is not itself cut off.
    Helping,
    /// Asks the receiver to check a suspect for itself.
    Confirm {
        peer: PeerIdentity,
        incarnation: u16,
    },
    /// Asks for `Present`, after the receiver has objected to what is believed of it.
    Check {
        reply_to: SocketAddr,
        peer: PeerIdentity,
        reason: CheckReason,
    },
    Present {
        record: MemberRecord,
        incarnation: u16,
    },
    /// The receiver begins an exchange if its own digest differs.
    Digest {
        reply_to: SocketAddr,
        digest: [u8; 8],
    },
    Exchange(ExchangedState),
    Reply {
        query: QueryId,
        from: String,
        reply_to: SocketAddr,
        reply: QueryReply,
    },
    /// A reply has arrived, and need not be sent again.
    Receipt {
        query: QueryId,
        is_final: bool,
    },
}

/// All that a member knows.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ExchangedState {
    pub(crate) sender: MemberRecord,
    pub(crate) wants_reply: bool,
    /// The sender too.
    pub(crate) members: Vec<ExchangedMember>,
    pub(crate) events: Vec<ExchangedEvent>,
    pub(crate) event_time: u64,
    pub(crate) query_time: u64,
    pub(crate) keys: Option<Keyring>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Presence {
    Active,
    Failed { accusers: Vec<String> },
    Left,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ExchangedMember {
    pub(crate) record: MemberRecord,
    pub(crate) presence: Presence,
    /// So that all members forget one that is gone at the same time, and none brings it back.
    pub(crate) age_ms: u64,
    pub(crate) coordinate: Option<PackedCoordinate>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ExchangedEvent {
    pub(crate) nonce: u32,
    pub(crate) event: UserEvent,
    /// So that a member can tell what is from before its start. Lamport times cannot say that.
    pub(crate) age_ms: u64,
}

/// postcard fails only for sequences of unknown length, and there are none here.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).unwrap_or_default()
}

pub(crate) fn measure(value: &impl Serialize) -> usize {
    encode(value).len()
}
