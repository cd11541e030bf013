//! What the checkers of the databases of projects look up in State.

use quorate_model::ids::{GroupName, ServiceName, SlotId};
use quorate_state::{Claim, State};

use crate::host::process::SimProcess;

pub(super) fn name_stack_slot(project: &GroupName) -> Option<SlotId> {
    Some(ServiceName::of_stack(project.as_str()).ok()?.first_slot())
}

/// `None` for a process that has outlived its claim, which the checkers of claims judge.
pub(super) fn find_claim<'a>(state: &'a State, process: &SimProcess) -> Option<&'a Claim> {
    state.slots.get(&process.slot)?.claims.iter().find(|claim| claim.token == process.token)
}
