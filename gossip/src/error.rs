//! Why a request was refused. Nothing was changed or sent then.

use crate::keyring::KeyId;

/// Why a request was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GossipError {
    /// A name is empty, too long or has other characters than are allowed.
    #[error("{0:?} is no name: use 1 to 64 letters, digits and . _ - : /")]
    BadName(String),
    /// The value of this tag has a control character.
    #[error("the value of the tag {0} has a control character")]
    BadTag(String),
    /// Something is over its limit.
    #[error("{what}: {size} is more than the limit of {limit}")]
    TooLarge {
        /// What was measured, and in which unit.
        what: &'static str,
        /// How much it is.
        size: usize,
        /// How much it may be.
        limit: usize,
    },
    /// Others could not send to this address.
    #[error("others cannot reach a member at {0}: name one address of this host, and a port")]
    BadAddress(std::net::SocketAddr),
    /// A time or a count of the timing is zero, or a probe may take longer than its period.
    #[error("the timing has a zero, or a probe's time-out is more than half its period")]
    BadTiming,
    /// Events or queries come faster than they are passed on.
    #[error("too many events and queries wait to be passed on; send this one again in a moment")]
    Busy,
    /// The member leaves, or has left.
    #[error("this member has left")]
    HasLeft,
    /// No member has this name.
    #[error("no member {0:?}")]
    UnknownMember(String),
    /// Only a failed member can be made to leave.
    #[error("{0} has not failed; only a member that has failed can be made to leave")]
    NotFailed(String),
    /// The query has ended, or was answered.
    #[error("the query has ended, or was answered")]
    QueryEnded,
    /// A text is no key.
    #[error("this is no key: a key is 32 bytes in base64")]
    BadKey,
    /// The keyring does not have this key.
    #[error("the key {0} is not installed")]
    UnknownKey(KeyId),
    /// The key that seals cannot be removed.
    #[error("the key {0} is in use; use another one first")]
    KeyInUse(KeyId),
    /// Some members could not read what this key seals.
    #[error("the key {key} has not reached {}", .members.join(", "))]
    KeyNotEverywhere {
        /// The key that was to be used.
        key: KeyId,
        /// Who does not have it.
        members: Vec<String>,
    },
    /// Removing the key would lock members out.
    #[error("the key {key} is still used by {}, who would be locked out", .members.join(", "))]
    KeyStillNeeded {
        /// The key that was to be removed.
        key: KeyId,
        /// Who seals with it, or lacks the key in use.
        members: Vec<String>,
    },
    /// The program sets the keys on each member itself.
    #[error("the keys of this member are not changed by gossip")]
    KeysNotShared,
}

pub(crate) fn check_size(what: &'static str, size: usize, limit: usize) -> Result<(), GossipError> {
    if size > limit { Err(GossipError::TooLarge { what, size, limit }) } else { Ok(()) }
}
