//! Which data of deleted services go before their time, and which of them a slot may still take up. Nodes keep the rest
//! for as long as their file says.

use serde::{Deserialize, Serialize};

use super::State;
use crate::ids::{NodeId, Revision, SlotId, Token};

/// The order to erase all that a deleted service left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeRecord {
    /// When in the log it was given.
    pub ordered: Revision,
    /// The last token of what goes. `None` until another service gets the name: everything under it goes.
    pub until: Option<Token>,
}

impl State {
    /// Is what a slot left under this token to be erased at once?
    pub fn is_purged(&self, slot: &SlotId, token: Token) -> bool {
        let Some(purge) = self.purges.get(&slot.service) else { return false };
        // A token above this State is of a later service, of which this replica has yet to hear.
        token <= purge.until.unwrap_or_else(|| self.current_token())
    }

    /// Has the slot run elsewhere since it left data under this token on that node? Then they are not the newest.
    pub fn is_superseded(&self, node: &NodeId, slot: &SlotId, token: Token) -> bool {
        let Some(record) = self.slots.get(slot) else { return false };
        let claims = record.claims.iter().map(|claim| (&claim.node, claim.token));
        let ended = record.last_ended.iter().map(|ended| (&ended.node, ended.token));
        claims.chain(ended).any(|(other, newer)| other != node && newer > token)
    }
}
