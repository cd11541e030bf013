//! Decides which data of deleted services are erased early, and which data a slot may still reuse. Nodes keep all other
//! data for the retention time in their configuration.
//!
//! State holds only the orders to erase data early, and no list of data to keep. So a node with an old State, or a
//! recovered cluster, erases nothing by mistake.

use quorate_model::ids::{NodeId, SlotId, Token};

use super::State;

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
