//! Decides which data of deleted services are erased early, and which data a slot may still reuse. Nodes keep all other
//! data for the retention time in their configuration.

use quorate_model::ids::{NodeId, Revision, SlotId, Token};
use serde::{Deserialize, Serialize};

use super::State;

/// An order to erase all data that a deleted service left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeRecord {
    /// The revision of the order.
    pub ordered: Revision,
    /// The highest token whose data are erased. `None` (no limit) until the name is reused or the cluster is recovered.
    pub until: Option<Token>,
}

impl State {
    /// True if the data that a slot left under this token must be erased at once.
    pub fn is_purged(&self, slot: &SlotId, token: Token) -> bool {
        let Some(purge) = self.purges.get(&slot.service) else { return false };
        // A token newer than this State belongs to a later service that this replica has not seen yet.
        token <= purge.until.unwrap_or_else(|| self.current_token())
    }

    /// True if the slot has had a newer claim on another node, so that the data under this token are not the newest.
    pub fn is_superseded(&self, node: &NodeId, slot: &SlotId, token: Token) -> bool {
        let Some(record) = self.slots.get(slot) else { return false };
        let claims = record.claims.iter().map(|claim| (&claim.node, claim.token));
        let ended = record.last_ended.iter().map(|ended| (&ended.node, ended.token));
        claims.chain(ended).any(|(other, newer)| other != node && newer > token)
    }
}
