//! Tokens that authenticate operators, programs and joining nodes. State stores only their hashes, so reading State
//! does not reveal a usable token.

use quorate_model::access::TokenDigest;
use quorate_model::ids::TokenName;

use super::{State, TokenRecord};

impl State {
    /// The token with this hash, even if it has expired.
    pub fn find_token(&self, digest: &TokenDigest) -> Option<(&TokenName, &TokenRecord)> {
        self.tokens.iter().find(|(_, token)| token.digest == *digest)
    }
}
