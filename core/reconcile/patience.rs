//! Hands the patience that State records to this node's guard. [`quorate_model::patience`] explains the rules.

use quorate_model::effect::Effect;
use quorate_model::lease::Lease;
use quorate_model::observation::NodeReport;
use quorate_model::patience::PatienceTable;
use quorate_model::units::BootMs;
use quorate_state::State;

pub(super) fn patience_to_hold(
    state: &State,
    own: &NodeReport,
    lease: Option<&Lease>,
    now: BootMs,
) -> Option<Effect> {
    let claims = || state.claims_on_node(&own.node).filter(|(_, claim)| claim.boot == own.boot);
    let is_outdated = state.has_unknown_patience(own)
        || claims().any(|(slot, claim)| !state.is_patience_held(slot, claim, own));
    // An older State may have a longer patience than the one that the leader relies on.
    let is_current = lease.is_some_and(|lease| lease.is_live(now) && state.revision >= lease.revision);
    let must_drop = || state.must_drop_patience(own) && !is_replaying(state, own);
    if !is_outdated || !(is_current || must_drop()) {
        return None;
    }
    let mut table = PatienceTable::default();
    for (slot, claim) in claims() {
        if let Some(record) = state.patience_record(slot, claim) {
            table.0.entry(slot.clone()).or_default().insert(claim.token, record.patience);
        }
    }
    Some(Effect::HoldPatience(state.patience_version(), table))
}

/// True if the node runs an instance that its State has yet to grant, as it does right after a restart. The recovery in that
/// State may be long over.
fn is_replaying(state: &State, own: &NodeReport) -> bool {
    let now = state.current_token();
    let mut instances = own.slots.values().filter_map(|report| report.instance.as_ref());
    instances.any(|instance| instance.id.token.epoch == now.epoch && instance.id.token > now)
}
