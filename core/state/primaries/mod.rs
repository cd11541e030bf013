//! Which member of a service is its primary, and what each member has to do.
//!
//! The role belongs to one run of one claim. It ends only when that claim ends by evidence, so two primaries are as
//! impossible as two instances of an exclusive slot. Every start is as a replica that receives from nobody. A *round* lasts
//! from the end of one primary to the end of the next, and begins with an election.
//!
//! There is no demotion. A primary that fails or hands over is stopped, and returns as a replica. An election is a
//! state of the role's record and not an operation, because it can neither fail nor be cancelled. The planner and the
//! view call the same election function.
//!
//! The members and `sync` are fixed for a term, so changing them takes one switchover. Elections also satisfy the old
//! rule until enough replicas have the new term. After a recovery, every member restarts and has to answer, because the
//! lost log may have promoted any of them.
//!
//! The service's address belongs to an ordinary address holder beside the primary. So an election can run while the
//! cluster still waits for the address.

mod election;
mod members;
mod witnesses;

pub use members::{MemberSet, MemberStanding};
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::primary::MemberDuty;

pub use crate::records::primaries::{
    Candidate, Handover, PrimaryRecord, RoleHolder, SwitchRequest, SyncRule,
};
use crate::{Claim, ServiceRecord, State};

/// Stands for the operator in the choice of data for a member that the cluster rebuilds by itself.
pub const BY_REBUILD: &str = "the rebuild of a replica";

impl State {
    /// The role, if this claim has it.
    pub fn role_of(&self, slot: &SlotId, claim: &Claim) -> Option<&RoleHolder> {
        let holder = self.primaries.get(&slot.service)?.holder.as_ref();
        holder.filter(|holder| holder.slot == *slot && holder.token == claim.token)
    }

    /// True if this claim has the role, and its promotion is complete.
    pub fn is_primary(&self, slot: &SlotId, claim: &Claim) -> bool {
        self.role_of(slot, claim).is_some_and(|holder| holder.duty == MemberDuty::Lead)
    }

    /// True if the claim was granted before the last recovery. The lost part of the log may have promoted its instance,
    /// so it takes no part in an election, and is replaced.
    pub fn predates_recovery(&self, claim: &Claim) -> bool {
        claim.token.epoch < self.recovery_epoch() || claim.since != claim.token.revision
    }

    /// True if the member is about to go back to an older copy, and would forget whatever it confirmed meanwhile.
    pub(crate) fn is_going_back(&self, slot: &SlotId, claim: &Claim) -> bool {
        let choice = self.data.get(slot).and_then(|data| data.choice.as_ref());
        choice.is_some_and(|choice| choice.copy.is_some() && claim.token <= choice.token)
    }

    /// What this run of a member has to do. Replicas follow only once the promotion is complete, so a primary whose
    /// promotion fails has had no write confirmed.
    pub fn find_duty(&self, slot: &SlotId, claim: &Claim, restart: u32) -> Option<MemberDuty> {
        let record = self.primaries.get(&slot.service)?;
        if claim.stop.is_some() || self.is_going_back(slot, claim) || self.predates_recovery(claim) {
            return None;
        }
        // After a restore, nobody may offer the earlier data in an election, or copy them from the earlier primary.
        let has_earlier_primary =
            record.holder.as_ref().is_some_and(|holder| self.has_replaced_data(&holder.slot));
        if has_earlier_primary || self.has_replaced_data(slot) {
            return None;
        }
        match self.role_of(slot, claim) {
            Some(holder) => (holder.restart == restart).then_some(holder.duty),
            None if record.serving().is_some() => Some(MemberDuty::Follow),
            None => Some(MemberDuty::Position),
        }
    }

    /// True if the member has its data on this node, and too few others can run to elect a primary or to confirm its
    /// writes. The member then starts there even if the node is cordoned.
    pub fn is_member_needed_on(&self, slot: &SlotId, node: &NodeId) -> bool {
        let Some(record) = self.primaries.get(&slot.service) else { return false };
        let can_run = |ordinal: &u32| {
            let other = SlotId { service: slot.service.clone(), ordinal: *ordinal };
            let is_placed = self.slots.get(&other).is_some_and(|it| !it.claims.is_empty());
            let home = self.find_data_node(&other).and_then(|node| self.nodes.get(node));
            other != *slot && home.is_some_and(|home| !home.is_lost() && (is_placed || !home.cordoned))
        };
        let SyncRule { members, sync } = record.rule();
        let to_elect = if record.holder.is_none() { members.saturating_sub(sync) } else { 0 };
        self.find_data_node(slot) == Some(node)
            && (0..members).filter(can_run).count() < to_elect.max(sync + 1) as usize
    }

    /// The number of members that an election may have to ask; 0 for a service without a primary.
    pub(crate) fn count_voting_members(&self, name: &ServiceName) -> u32 {
        let rules = self.primaries.get(name).into_iter().flat_map(|record| &record.rules);
        rules.map(|rule| rule.members).max().unwrap_or(0)
    }

    /// True for a member that scaling down has removed, once the others have all its writes.
    pub(crate) fn is_removed_member(&self, slot: &SlotId) -> bool {
        let Some(service) = self.services.get(&slot.service) else { return false };
        self.primaries.get(&slot.service).is_some_and(|record| record.has_served)
            && slot.ordinal >= service.spec.replicas.max(self.count_voting_members(&slot.service))
    }

    /// The number of wanted slots. After scaling down, surplus members stay until the others have all their writes.
    pub(crate) fn count_wanted(&self, service: &ServiceRecord) -> u32 {
        match service.wanted_count().min(self.size_of(&service.spec)) {
            1.. if self.lone_restores.contains_key(&service.spec.name) => 1,
            wanted @ 1.. if service.spec.has_primary() => {
                wanted.max(self.count_voting_members(&service.spec.name))
            }
            wanted => wanted,
        }
    }
}
