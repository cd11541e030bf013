//! Explains and ends holds. Each rule that would start, stop or move an instance asks `explain_hold` first. A hold ends
//! by a log entry, so only the leader reads a clock for it.

use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::units::WallMs;
use quorate_state::command::{Command, HoldChange};
use quorate_state::plan_report::{WaitCause, WaitReason};
use quorate_state::{Claim, ServiceRecord, State};

use crate::relations::node_filter::list_companions;

/// Ends the holds whose time is over. `now` is a time that a majority of the voters have reached.
pub fn plan_hold_expiry(state: &State, now: WallMs) -> Vec<Command> {
    let expired = state.holds.iter().filter(|(_, hold)| hold.until <= now);
    expired.map(|(name, hold)| Command::ChangeHold(name.clone(), HoldChange::Expire(hold.until))).collect()
}

pub(super) fn explain_hold(state: &State, name: &ServiceName) -> Option<WaitCause> {
    let hold = state.holds.get(name)?.describe();
    Some(WaitCause::Operator(WaitReason::Held { service: name.clone(), hold }))
}

/// The hold that keeps this service's data on their node.
pub(super) fn explain_held_data(state: &State, name: &ServiceName) -> Option<WaitCause> {
    explain_hold(state, state.find_data_holder(name)?)
}

/// The hold of this service or its data, or of a service that would have to move with it.
pub(super) fn explain_held_move(state: &State, name: &ServiceName) -> Option<WaitCause> {
    explain_held_data(state, name).or_else(|| {
        list_companions(state, name).iter().find_map(|other| explain_held_data(state, &other.spec.name))
    })
}

/// Explains why an instance of an older version is not moved: the slot would restart in the newer version.
pub(super) fn explain_held_back(
    state: &State,
    slot: &SlotId,
    claim: &Claim,
    service: &ServiceRecord,
) -> WaitReason {
    let has_failed = state.find_rollout_failure(service).is_some();
    WaitReason::HeldBack { slot: slot.clone(), runs: claim.version, newest: service.version, has_failed }
}
