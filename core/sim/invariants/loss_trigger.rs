//! Checks that an instance of a dead node starts again after the evidence that the forecast of that death names.

use quorate_model::spec::ServiceSpec;
use quorate_state::State;
use quorate_state::plan_report::FailoverTrigger;

use crate::choices::forecast::{InstancePromise, JudgedForecast, TrueOutcome, clamp_to_future};
use crate::ground_truth::CheckResult;

/// `triggers` are in the order of the promises, and `off_in_ms` is when the fence device acted on the dead node.
pub(crate) fn check_triggers(
    forecast: &JudgedForecast,
    triggers: &[FailoverTrigger],
    truth: &TrueOutcome,
    off_in_ms: Option<i64>,
    state: &State,
) -> CheckResult {
    let lease = state.cluster.settings.terms.lease;
    for ((promise, found), trigger) in forecast.pair_with(truth).zip(triggers) {
        let Some(found) = found else { continue };
        let is_near = |ms: u64| clamp_to_future(found.in_ms).abs_diff(ms) <= promise.tolerance_ms();
        // True if the loss has led to this start by way of another instance, which the forecast moves too.
        let follows = |is_cause: fn(&ServiceSpec, &ServiceSpec) -> bool| {
            let spec_of = |it: &InstancePromise| state.services.get(&it.slot.service).map(|it| &*it.spec);
            let mut others = forecast.promises.iter().filter_map(spec_of);
            clamp_to_future(found.in_ms) + promise.tolerance_ms() >= lease.0
                && found.in_ms >= 0
                && spec_of(promise).is_some_and(|own| others.any(|other| is_cause(own, other)))
        };
        let is_true = match *trigger {
            FailoverTrigger::Loss => is_near(lease.0),
            FailoverTrigger::Silence(ms) => is_near(ms),
            FailoverTrigger::Fencing => off_in_ms.is_some_and(|off| off <= found.in_ms),
            FailoverTrigger::Operator => false,
            FailoverTrigger::Preemption => follows(|own, other| other.priority > own.priority),
            FailoverTrigger::Relation => {
                follows(|own, other| own.relations().required().any(|it| *it == other.name))
            }
        };
        if !is_true {
            return Err(format!("{} runs after {} ms, and not by {trigger:?}", promise.slot, found.in_ms));
        }
    }
    Ok(())
}
