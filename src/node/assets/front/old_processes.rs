//! Finds the fronts that have not been restarted since the upgrade from release 0.13.

use quorate_model::front::FrontProblem;
use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{InstanceNote, Observed};
use quorate_state::State;

pub(crate) fn list_old_fronts(state: &State, observed: &Observed) -> Vec<ServiceName> {
    let is_old = |note: &InstanceNote| {
        matches!(note, InstanceNote::Front(FrontProblem::OtherRelease { release })
            if FeatureLevel::of_release(release) < FeatureLevel::V0_14)
    };
    let has_old_instance = |name: &ServiceName| {
        let reports = state.claims_of(name).filter_map(|(slot, claim)| {
            observed.nodes.get(&claim.node)?.report.slots.get(slot)?.instance.as_ref()
        });
        reports.flat_map(|instance| &instance.notes).any(is_old)
    };
    let fronts =
        state.services.iter().filter(|(name, front)| front.spec.serves_visitors() && has_old_instance(name));
    fronts.map(|(name, _)| name.clone()).collect()
}
