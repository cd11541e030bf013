//! Checks that in every plan each wanted slot that is not healthy has a line that says what it waits for.

use super::CheckResult;
use crate::ids::SlotId;
use crate::observation::{InstancePhase, Observed};
use crate::plan_report::{Plan, Subject};
use crate::state::State;

pub(super) fn check_explanations(state: &State, observed: &Observed, plan: &Plan) -> CheckResult {
    for (name, service) in state.services.iter() {
        for ordinal in 0..service.spec.replicas {
            let slot = SlotId { service: name.clone(), ordinal };
            if !state.is_slot_wanted(&slot) {
                continue;
            }
            let said = plan.waiting.get(&Subject::Slot(slot.clone())).is_some_and(|lines| !lines.is_empty());
            if !said && !is_reported_healthy(state, observed, &slot) {
                return Err(format!(
                    "{slot} does not run well at revision {} and no reason is given",
                    state.revision
                ));
            }
        }
    }
    Ok(())
}

/// Does the leader hear of a healthy instance under some claim of the slot?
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
