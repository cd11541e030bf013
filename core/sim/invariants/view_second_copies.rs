//! Checks that a view has a problem for every exclusive instance that it shows both as running and as unconfirmed.

use quorate_view::{ClusterView, InstanceState, ProblemKind};

use crate::ground_truth::CheckResult;

pub(super) fn check_second_copies(view: &ClusterView) -> CheckResult {
    let in_state = |state| view.instances.values().filter(move |row| row.state == state);
    for old in in_state(InstanceState::RunningUnconfirmed).filter(|_| view.standing.quorum) {
        let Some(service) = view.services.get(&old.service).filter(|service| service.exclusive) else {
            continue;
        };
        let is_replaced =
            in_state(InstanceState::Running).any(|row| row.slot == old.slot && row.node != old.node);
        if is_replaced && service.problems.iter().all(|problem| problem.kind != ProblemKind::SecondCopy) {
            return Err(format!(
                "{} may run twice, but the verdict is: {}",
                old.slot, service.verdict.sentence
            ));
        }
    }
    Ok(())
}
