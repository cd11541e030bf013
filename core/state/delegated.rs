//! Queries on the slots that a cell's parent placed there. The cell runs each slot as a service with one instance.
//! The cell is to its parent what a guard is to a node: it keeps each slot's highest token, and refuses lower ones.

use quorate_model::ids::{ServiceName, SlotId};

use super::{Claim, DelegatedSlot, State, slot_range};

/// `web/0` of the parent is the service `web.0` of the cell.
pub fn delegated_name(slot: &SlotId) -> String {
    format!("{}.{}", slot.service, slot.ordinal)
}

impl State {
    /// The parent's slot that this service runs; `None` for the cell's own services.
    pub fn find_delegation(&self, service: &ServiceName) -> Option<(SlotId, &DelegatedSlot)> {
        if self.delegated.is_empty() {
            return None;
        }
        let (name, ordinal) = service.as_str().rsplit_once('.')?;
        let slot = SlotId { service: name.parse().ok()?, ordinal: ordinal.parse().ok()? };
        let record = self.delegated.get(&slot).filter(|record| record.service.as_ref() == Some(service))?;
        Some((slot, record))
    }

    /// True if the cell would place the instance, and restart it after a crash.
    pub fn is_delegation_wanted(&self, record: &DelegatedSlot) -> bool {
        let service = record.service.as_ref().and_then(|name| self.services.get(name));
        service.is_some_and(|service| service.wanted_count() > 0)
    }

    /// The cell's own claims under which the delegated instance may run.
    pub fn claims_of_delegation<'a>(
        &'a self,
        record: &'a DelegatedSlot,
    ) -> impl Iterator<Item = (&'a SlotId, &'a Claim)> {
        let slots = record.service.iter().flat_map(|name| self.slots.range(slot_range(name)));
        slots.flat_map(|(slot, record)| record.claims.iter().map(move |claim| (slot, claim)))
    }

    /// True if the instance may be running in the cell, or could start without another order from the parent.
    pub fn may_delegation_run(&self, record: &DelegatedSlot) -> bool {
        self.is_delegation_wanted(record) || self.claims_of_delegation(record).next().is_some()
    }
}
