//! Says what a recovery of the cluster excuses. It may lose any entry before it, but what begins after it is judged like
//! anything else.

use quorate_model::ids::Token;
use quorate_state::State;

/// True for the change of State by which a recovery begins.
pub(super) fn is_recovery(before: &State, after: &State) -> bool {
    before.cluster.recovery.as_ref().map(|it| (it.epoch, it.begun))
        != after.cluster.recovery.as_ref().map(|it| (it.epoch, it.begun))
}

/// True for a grant from before the last recovery, whose reasons and consequences that recovery may have lost.
pub(super) fn is_before_recovery(state: &State, grant: Token) -> bool {
    state.cluster.recovery.as_ref().is_some_and(|recovery| grant.epoch < recovery.epoch)
}
