//! Tokens that authenticate operators, programs and joining nodes. State stores only their hashes, so reading State
//! does not reveal a usable token.

use quorate_model::access::{TokenDigest, TokenPurpose};
use quorate_model::ids::{DiskId, TokenName};
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

use super::State;

/// An issued token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// The token's hash.
    pub digest: TokenDigest,
    /// What its holder may do.
    pub purpose: TokenPurpose,
    /// When it was made, by the clock of the node that was asked.
    pub created_at: WallMs,
    /// Who made it.
    pub created_by: String,
    /// When the token expires; `None` if it is valid until revoked.
    pub ends_at: Option<WallMs>,
    /// The disks of the nodes that joined with this token. Each may join again, in case the reply was lost.
    pub joined: Vec<DiskId>,
}

impl TokenRecord {
    /// True if the token has expired.
    pub fn has_ended(&self, now: WallMs) -> bool {
        self.ends_at.is_some_and(|end| end <= now)
    }
}

impl State {
    /// The token with this hash, even if it has expired.
    pub fn find_token(&self, digest: &TokenDigest) -> Option<(&TokenName, &TokenRecord)> {
        self.tokens.iter().find(|(_, token)| token.digest == *digest)
    }
}
