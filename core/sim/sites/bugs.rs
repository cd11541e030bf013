//! The planted bugs that take the rules about members, steps and holds away from the planner and from `apply`.

use std::borrow::Cow;

use quorate_model::ids::ServiceName;
use quorate_state::{Hold, RecordTable, State};

use crate::host::context::SimContext;
use crate::planted_bugs::BugKind;

/// Comes after each entry, so a deploy still stops a renamed member, and only later starts go unchecked.
pub(crate) fn forget_who_left(ctx: &SimContext, state: &mut State) {
    if !ctx.has_bug(BugKind::ForgetWhoLeftStack) {
        return;
    }
    let before = state.clone();
    for owner in before.stacks.keys() {
        let members = before.list_stack_members(owner).into_iter();
        let names = members.map(|member| member.spec.name.name_within(owner).to_owned());
        state.stacks.update(owner, |stack| stack.ledger.services.extend(names));
    }
}

/// Comes after each entry.
pub(crate) fn forget_step_histories(ctx: &SimContext, state: &mut State) {
    if ctx.has_bug(BugKind::StepsStayFinished) {
        state.step_histories = RecordTable::new();
    }
}

/// Takes the holds of the members of each stack whose owner is about to be placed out of State, and returns them.
pub(crate) fn take_member_holds(ctx: &SimContext, state: &mut State) -> Vec<(ServiceName, Hold)> {
    if !ctx.has_bug(BugKind::HoldLeavesDataFree) {
        return Vec::new();
    }
    let unplaced = state.stacks.keys().filter(|owner| state.claims_of(owner).next().is_none());
    let members = unplaced.flat_map(|owner| state.list_stack_members(owner));
    let names = Vec::from_iter(members.map(|member| member.spec.name.clone()));
    names.into_iter().filter_map(|name| state.holds.remove(&name).map(|hold| (name, hold))).collect()
}

/// State as the planner sees it.
pub(crate) fn hide_member_holds<'a>(ctx: &SimContext, mut state: Cow<'a, State>) -> Cow<'a, State> {
    if ctx.has_bug(BugKind::HoldLeavesDataFree) {
        take_member_holds(ctx, state.to_mut());
    }
    state
}
