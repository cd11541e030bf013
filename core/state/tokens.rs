//! Tokens by which people, programs and new nodes are known. State keeps their hashes: who reads it cannot call by them.

use serde::{Deserialize, Serialize};

use super::State;
use crate::access::{TokenDigest, TokenPurpose};
use crate::ids::{DiskId, TokenName};
use crate::units::WallMs;

/// A token as it was given out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// Tells it from all others.
    pub digest: TokenDigest,
    /// What its holder may do.
    pub purpose: TokenPurpose,
    /// When it was made, by the clock of the node that was asked.
    pub created_at: WallMs,
    /// Who made it.
    pub created_by: String,
    /// When it ends; `None` for one that has to be revoked.
    pub ends_at: Option<WallMs>,
    /// The disks of nodes that joined by it. Each may ask again: its answer may have been lost.
    pub joined: Vec<DiskId>,
}

impl TokenRecord {
    /// Is its time over?
    pub fn has_ended(&self, now: WallMs) -> bool {
        self.ends_at.is_some_and(|end| end <= now)
    }
}

impl State {
    /// The token with this hash, whether its time is over or not.
    pub fn find_token(&self, digest: &TokenDigest) -> Option<(&TokenName, &TokenRecord)> {
        self.tokens.iter().find(|(_, token)| token.digest == *digest)
    }
}
