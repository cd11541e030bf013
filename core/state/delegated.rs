//! A cell's records of the slots that its parent placed there. The cell runs each slot as a service with one instance.
//! The cell is to its parent what a guard is to a node: it keeps each slot's highest token, and refuses lower ones.

use quorate_model::ids::{ClusterId, ServiceName, SlotId, Token};
use quorate_model::units::{Millis, WallMs};
use serde::{Deserialize, Serialize};

use super::{Claim, State, slot_range};

/// One slot of the parent. Tokens are the parent's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegatedSlot {
    /// The parent cluster.
    pub parent: ClusterId,
    /// The highest token of any start or stop.
    pub highest_token: Token,
    /// The cell's service that runs the slot, once there is one.
    pub service: Option<ServiceName>,
    /// The last start, if there was one.
    pub run: Option<DelegatedRun>,
}

/// One start that the parent asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegatedRun {
    /// The token of the parent's claim.
    pub token: Token,
    /// The restart count under this token; 0 for the first start.
    pub restart: u32,
    /// The digest by which the parent recognises the spec.
    pub spec_digest: u64,
    /// When the run started, by the clock of the cell's leader.
    pub started_at: WallMs,
    /// When the run ended or, until then, began. The restart back-off counts from here.
    pub changed_at: WallMs,
    /// How long the stop may take after the parent's lease expires; `None` if the instance keeps running without a
    /// lease.
    pub grace: Option<Millis>,
    /// Why the run is no longer wanted, once it is not.
    pub end: Option<DelegatedEnd>,
}

/// What ended a [`DelegatedRun`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DelegatedEnd {
    /// The parent ordered it.
    Stopped,
    /// The cell could not be sure of its lease.
    LeaseLost,
    /// The run never started, for this reason.
    Refused(String),
}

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
