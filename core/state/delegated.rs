//! What a cell keeps of the slots that its parent placed there. It runs each as a service of its own with one instance,
//! and is to the parent what a guard is to a node: it keeps the highest token of each slot, and refuses lower ones.

use serde::{Deserialize, Serialize};

use super::{Claim, State, slot_range};
use crate::ids::{ClusterId, ServiceName, SlotId, Token};
use crate::units::{Millis, WallMs};

/// One slot of the parent. Tokens are the parent's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegatedSlot {
    /// Whose slot it is.
    pub parent: ClusterId,
    /// Of any start or stop.
    pub highest_token: Token,
    /// The service that runs it here, once there is one.
    pub service: Option<ServiceName>,
    /// The last start, if there was one.
    pub run: Option<DelegatedRun>,
}

/// One start that the parent asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegatedRun {
    /// That of the parent's claim.
    pub token: Token,
    /// 0 for the first start under it.
    pub restart: u32,
    /// By which the parent knows the spec.
    pub spec_digest: u64,
    /// By the clock of the cell's leader.
    pub started_at: WallMs,
    /// When it got its `end`, or else began. The wait before another start counts from here.
    pub changed_at: WallMs,
    /// The time its stop may take once the parent's lease is over; `None` if it runs on without one.
    pub grace: Option<Millis>,
    /// Why it is not wanted any more.
    pub end: Option<DelegatedEnd>,
}

/// What ended a [`DelegatedRun`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DelegatedEnd {
    /// The parent ordered it.
    Stopped,
    /// The cell could not be sure of its lease.
    LeaseLost,
    /// It never began, for this reason.
    Refused(String),
}

/// `web/0` of the parent is the service `web.0` of the cell.
pub fn delegated_name(slot: &SlotId) -> String {
    format!("{}.{}", slot.service, slot.ordinal)
}

impl State {
    /// The parent's slot that this service runs, if it is no service of the cell's own.
    pub fn find_delegation(&self, service: &ServiceName) -> Option<(SlotId, &DelegatedSlot)> {
        if self.delegated.is_empty() {
            return None;
        }
        let (name, ordinal) = service.as_str().rsplit_once('.')?;
        let slot = SlotId { service: name.parse().ok()?, ordinal: ordinal.parse().ok()? };
        let record = self.delegated.get(&slot).filter(|record| record.service.as_ref() == Some(service))?;
        Some((slot, record))
    }

    /// Would the cell place it, and start it again after a crash?
    pub fn is_delegation_wanted(&self, record: &DelegatedSlot) -> bool {
        let service = record.service.as_ref().and_then(|name| self.services.get(name));
        service.is_some_and(|service| service.wanted_count() > 0)
    }

    /// The cell's own claims under which it may run.
    pub fn claims_of_delegation<'a>(
        &'a self,
        record: &'a DelegatedSlot,
    ) -> impl Iterator<Item = (&'a SlotId, &'a Claim)> {
        let slots = record.service.iter().flat_map(|name| self.slots.range(slot_range(name)));
        slots.flat_map(|(slot, record)| record.claims.iter().map(move |claim| (slot, claim)))
    }

    /// May a process of it exist in the cell, now or without another word of the parent?
    pub fn may_delegation_run(&self, record: &DelegatedSlot) -> bool {
        self.is_delegation_wanted(record) || self.claims_of_delegation(record).next().is_some()
    }
}
