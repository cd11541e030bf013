//! Checks that every plan gives a waiting reason for each wanted slot that is not healthy.

use quorate_model::ids::SlotId;
use quorate_model::observation::{InstancePhase, Observed};
use quorate_state::State;
use quorate_state::plan_report::{Plan, Subject};

use crate::ground_truth::CheckResult;

pub(super) fn check_explanations(state: &State, observed: &Observed, plan: &Plan) -> CheckResult {
    for (name, service) in state.services.iter() {
        let of_job = (0..service.spec.replicas)
            .filter(|_| service.is_job())
            .map(|ordinal| SlotId { service: name.clone(), ordinal });
        for slot in state.replica_slots(service).chain(of_job) {
            if !state.is_slot_wanted(&slot) {
                continue;
            }
            let has_reason =
                plan.waiting.get(&Subject::Slot(slot.clone())).is_some_and(|lines| !lines.is_empty());
            if !has_reason && !is_reported_healthy(state, observed, &slot) {
                return Err(format!(
                    "{slot} does not run well at revision {} and no reason is given",
                    state.revision
                ));
            }
        }
    }
    Ok(())
}

/// True if the leader has a report of a healthy instance under any claim of the slot.
fn is_reported_healthy(state: &State, observed: &Observed, slot: &SlotId) -> bool {
    let claims = state.slots.get(slot).map_or(&[][..], |record| record.claims.as_slice());
    claims.iter().any(|claim| {
        let heard = observed.nodes.get(&claim.node).filter(|heard| heard.report.boot == claim.boot);
        let report = heard.and_then(|heard| heard.report.slots.get(slot));
        let instance = report.and_then(|report| report.instance.as_ref());
        instance.is_some_and(|instance| {
            instance.id.token == claim.token
                && instance.phase == InstancePhase::Running
                && instance.health.is_good()
        })
    })
}
